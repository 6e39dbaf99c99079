//! Paths on the client's side: the chroot, and the validation before sending.

use ringkeeper_core::tree::path::is_within;

use crate::terminal::one_line;

/// Checks a path like Apache's client.
///
/// The server has equivalent rules (`ringkeeper_core::tree::path`). This function returns Apache's text, with the first
/// error from the left and its position in UTF-16 units. Source: `PathUtils.validatePath`.
pub fn validate(path: &str) -> Result<(), String> {
    if path.is_empty() {
        return Err("Path length must be > 0".to_owned());
    }
    if !path.starts_with('/') {
        return Err("Path must start with / character".to_owned());
    }
    if path == "/" {
        return Ok(());
    }
    if path.ends_with('/') {
        return Err("Path must not end with / character".to_owned());
    }
    let units: Vec<u16> = path.encode_utf16().collect();
    let is = |at: usize, c: char| units.get(at) == Some(&(c as u16));
    let ends_name = |at: usize| at == units.len() || is(at, '/');
    for (at, unit) in units.iter().enumerate().skip(1) {
        let reason = match unit {
            0 => "null character not allowed",
            _ if is(at, '/') && is(at - 1, '/') => "empty node name specified",
            _ if is(at, '.') && is(at - 1, '.') && is(at - 2, '/') && ends_name(at + 1) => "relative paths not allowed",
            _ if is(at, '.') && is(at - 1, '/') && ends_name(at + 1) => "relative paths not allowed",
            0x01..=0x1f | 0x7f..=0x9f | 0xd800..=0xf8ff | 0xfff0..=0xffff => "invalid character",
            _ => continue,
        };
        return Err(format!("Invalid path string \"{path}\" caused by {reason} @{at}"));
    }
    Ok(())
}

/// The remark for a `--path` that has selected nothing, if it looks like a pattern. `*` is valid in a znode's name.
pub fn pattern_note(path: &str) -> Option<String> {
    let note = || format!("--path takes no patterns: it selects the znode {} and all below it", one_line(path));
    path.contains('*').then(note)
}

pub fn join(parent: &str, name: &str) -> String {
    if parent == "/" { format!("/{name}") } else { format!("{parent}/{name}") }
}

/// Adds the chroot to a path of the client.
pub fn to_server(chroot: Option<&str>, path: &str) -> String {
    match chroot {
        None => path.to_owned(),
        Some(chroot) if path == "/" => chroot.to_owned(),
        Some(chroot) => format!("{chroot}{path}"),
    }
}

/// Removes the chroot from a path of the server. Leaves paths outside the chroot unchanged, such as that of the
/// configuration.
pub fn to_client(chroot: Option<&str>, path: &str) -> String {
    inside(chroot, path).unwrap_or(path).to_owned()
}

/// A path of the server as a client with this chroot sees it. `None` if it is outside the chroot.
pub fn inside<'a>(chroot: Option<&str>, path: &'a str) -> Option<&'a str> {
    let Some(chroot) = chroot else { return Some(path) };
    match path.strip_prefix(chroot)? {
        "" => Some("/"),
        rest => rest.starts_with('/').then_some(rest),
    }
}

/// Like [`inside`], for a path that stands for its whole subtree. An ancestor of the chroot concerns the client too.
/// The client has no name for it, so it keeps the server's path, with a remark.
pub fn subtree_to_client(chroot: Option<&str>, path: &str) -> Option<String> {
    if let Some(path) = inside(chroot, path) {
        return Some(path.to_owned());
    }
    is_within(chroot?, path).then(|| above_chroot(path))
}

/// Marks a path of the server, so that nobody takes it for one of the client.
pub fn above_chroot(path: &str) -> String {
    format!("{path} (above the chroot)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_texts_are_apaches() {
        for good in ["/", "/a", "/a/b", "/a.b", "/...", "/.a", "/a..", "/ä b"] {
            assert_eq!(validate(good), Ok(()), "{good}");
        }
        let invalid = |path: &str, why: &str| format!("Invalid path string \"{path}\" caused by {why}");
        for (bad, text) in [
            ("", "Path length must be > 0".to_owned()),
            ("a", "Path must start with / character".to_owned()),
            ("//", "Path must not end with / character".to_owned()),
            ("/a//b", invalid("/a//b", "empty node name specified @3")),
            ("/a/./b", invalid("/a/./b", "relative paths not allowed @3")),
            ("/..", invalid("/..", "relative paths not allowed @2")),
            ("/a\u{1}", invalid("/a\u{1}", "invalid character @2")),
            ("/a\0", invalid("/a\0", "null character not allowed @2")),
            ("/ä😀", invalid("/ä😀", "invalid character @2")),
        ] {
            assert_eq!(validate(bad), Err(text));
        }
    }

    #[test]
    fn paths_round_trip_through_a_chroot() {
        assert_eq!(to_server(Some("/c"), "/"), "/c");
        assert_eq!(to_server(Some("/c"), "/a"), "/c/a");
        assert_eq!(to_server(None, "/a"), "/a");
        assert_eq!(to_client(Some("/c"), "/c"), "/");
        assert_eq!(to_client(Some("/c"), "/c/a"), "/a");
        assert_eq!(to_client(Some("/c"), "/cc/a"), "/cc/a");
        assert_eq!(to_client(Some("/c"), "/zookeeper/config"), "/zookeeper/config");
        assert_eq!(to_client(None, "/a"), "/a");
    }

    #[test]
    fn a_subtree_concerns_the_client_if_it_overlaps_the_chroot() {
        let shown = |path| subtree_to_client(Some("/c/d"), path);
        assert_eq!(shown("/c/d/a").as_deref(), Some("/a"));
        assert_eq!(shown("/c").as_deref(), Some("/c (above the chroot)"));
        assert_eq!(shown("/").as_deref(), Some("/ (above the chroot)"));
        assert_eq!([shown("/c/dd"), shown("/a")], [None, None]);
    }
}

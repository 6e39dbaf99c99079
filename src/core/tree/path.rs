//! Znode paths: validation and splitting.

/// Why a path is invalid (`PathUtils.validatePath`). Some errors have the offset in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PathError {
    Empty,
    NotAbsolute,
    EndsWithSlash,
    EmptyName(usize),
    RelativeName(usize),
    BadCharacter(usize),
}

/// The full validation for create (after the sequence number was added), setData, setACL and check.
///
/// Java validates UTF-16 units, and refuses surrogates. So every character outside the basic plane is invalid, and so
/// is U+FFFD, which replaces malformed input.
pub fn validate(path: &str) -> Result<(), PathError> {
    if path.is_empty() {
        return Err(PathError::Empty);
    }
    if !path.starts_with('/') {
        return Err(PathError::NotAbsolute);
    }
    if path == "/" {
        return Ok(());
    }
    if path.ends_with('/') {
        return Err(PathError::EndsWithSlash);
    }
    if is_plain(path.as_bytes()) {
        return Ok(());
    }
    if let Some((at, _)) = path.char_indices().find(|(_, c)| !is_allowed(*c)) {
        return Err(PathError::BadCharacter(at));
    }
    let mut at = 1;
    for name in path[1..].split('/') {
        match name {
            "" => return Err(PathError::EmptyName(at)),
            "." | ".." => return Err(PathError::RelativeName(at)),
            _ => at += name.len() + 1,
        }
    }
    Ok(())
}

/// Whether all bytes after the first are printable ASCII, and no name begins with `/` or `.`, as in nearly all paths.
fn is_plain(path: &[u8]) -> bool {
    /// So many bytes, each with the one before it, are looked at together. The compiler vectorises that.
    const AT_ONCE: usize = 16;
    let is_odd = |before: u8, byte: u8| !matches!(byte, b' '..=b'~') | ((before == b'/') & matches!(byte, b'/' | b'.'));
    let has_odd = |run: &[u8; AT_ONCE + 1]| (0..AT_ONCE).fold(false, |found, at| found | is_odd(run[at], run[at + 1]));
    let Some(last) = path.last_chunk() else { return !path.windows(2).any(|pair| is_odd(pair[0], pair[1])) };
    let mut rest = path;
    while let Some(run) = rest.first_chunk() {
        if has_odd(run) {
            return false;
        }
        rest = &rest[AT_ONCE..];
    }
    !has_odd(last)
}

fn is_allowed(c: char) -> bool {
    !matches!(c,
        '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..='\u{ffff}' | '\u{10000}'..)
}

/// Splits a path into parent and name: `/a/b` is (`/a`, `b`), `/a` is (`/`, `a`). `None` without a `/`.
///
/// A trailing slash gives an empty name, which sequential creates use. `/` is (`/`, empty).
#[inline]
pub fn split(path: &str) -> Option<(&str, &str)> {
    let slash = last_slash(path.as_bytes())?;
    Some((if slash == 0 { "/" } else { &path[..slash] }, &path[slash + 1..]))
}

/// Looks at eight bytes at a time. Most names are so short that a call of `memrchr` takes longer.
#[inline]
pub(super) fn last_slash(mut path: &[u8]) -> Option<usize> {
    const LOW_BITS: u64 = u64::from_ne_bytes([0x7f; 8]);
    while let Some((before, word)) = path.split_last_chunk() {
        let differences = u64::from_le_bytes(*word) ^ u64::from_ne_bytes([b'/'; 8]);
        // The highest bit of each byte that is zero.
        let slashes = !(((differences & LOW_BITS) + LOW_BITS) | differences | LOW_BITS);
        if slashes != 0 {
            return Some(before.len() + slashes.ilog2() as usize / 8);
        }
        path = before;
    }
    path.iter().rposition(|byte| *byte == b'/')
}

/// Whether `path` is `ancestor` or lies below it.
pub fn is_within(path: &str, ancestor: &str) -> bool {
    ancestor == "/" || path.strip_prefix(ancestor).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_slash_is_found_beside_any_byte() {
        for (len, other) in (0..20).flat_map(|len| (0..=u8::MAX).map(move |other| (len, other))) {
            let mut path = vec![other; len];
            for at in 0..=len {
                assert_eq!(last_slash(&path), path.iter().rposition(|byte| *byte == b'/'), "{path:?}");
                if let Some(byte) = path.get_mut(at) {
                    *byte = b'/';
                }
            }
        }
    }

    #[test]
    fn a_fault_is_found_at_each_place_of_a_long_path() {
        for before in 0..40 {
            for after in 1..40 {
                let path = |fault: &str| format!("/x{}{fault}{}", "a".repeat(before), "b".repeat(after));
                assert_eq!(validate(&path("/")), Ok(()));
                assert_eq!(validate(&path("\x7f")), Err(PathError::BadCharacter(2 + before)));
                assert_eq!(validate(&path("//")), Err(PathError::EmptyName(3 + before)));
                assert_eq!(validate(&path("/./")), Err(PathError::RelativeName(3 + before)));
            }
        }
    }

    #[test]
    fn invalid_paths_are_refused() {
        for good in ["/", "/a", "/a/b", "/a.b", "/...", "/.a", "/ä", "/a b", "/\u{d7ff}", "/zookeeper/x"] {
            assert_eq!(validate(good), Ok(()), "{good:?}");
        }
        for (bad, why) in [
            ("", PathError::Empty),
            ("a", PathError::NotAbsolute),
            ("/a/", PathError::EndsWithSlash),
            ("//a", PathError::EmptyName(1)),
            ("/a//b", PathError::EmptyName(3)),
            ("/a/./b", PathError::RelativeName(3)),
            ("/..", PathError::RelativeName(1)),
            ("/a\0", PathError::BadCharacter(2)),
            ("/a\u{1f}", PathError::BadCharacter(2)),
            ("/\u{7f}", PathError::BadCharacter(1)),
            ("/\u{9f}b", PathError::BadCharacter(1)),
            ("/\u{e000}", PathError::BadCharacter(1)),
            ("/\u{fffd}", PathError::BadCharacter(1)),
            ("/😀", PathError::BadCharacter(1)),
        ] {
            assert_eq!(validate(bad), Err(why), "{bad:?}");
        }
    }

    #[test]
    fn paths_split_into_parent_and_name() {
        assert_eq!(split("/a/b"), Some(("/a", "b")));
        assert_eq!(split("/a"), Some(("/", "a")));
        assert_eq!(split("/a/"), Some(("/a", "")));
        assert_eq!(split("/"), Some(("/", "")));
        assert_eq!(split("a"), None);
        assert!(is_within("/a/b", "/a") && is_within("/a", "/a") && is_within("/a", "/"));
        assert!(!is_within("/ab", "/a"));
    }
}

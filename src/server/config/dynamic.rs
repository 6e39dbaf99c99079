//! The files that store the ensemble's configuration across restarts.
//!
//! ```text
//! zoo.cfg                      … dynamicConfigFile=/etc/zookeeper/zoo.cfg.dynamic.100000016
//! zoo.cfg.dynamic.100000016    the active members: server, group and weight lines; the version is in the name
//! zoo.cfg.dynamic.next         the proposed members, which are not active yet, with a line for the version
//! zoo.cfg.bak                  the last zoo.cfg that contained the members
//! ```
//!
//! Each file is replaced atomically: written under another name, flushed, and renamed; then the directory is flushed.
//! zoo.cfg keeps its comments and the order of its lines, which Apache loses. If this server's line loses the bind
//! address of a client port, or never had it, zoo.cfg keeps that in the port's keys.
//!
//! Source: `QuorumPeerConfig.writeDynamicConfig`, `editStaticConfig`, `backupOldConfig`.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use ringkeeper_common::properties::{self, Properties, SyntaxError};
use ringkeeper_core::types::ServerId;
use ringkeeper_core::zab::quorum::{Host, HostPort, Member, QuorumVerifier, QuorumView};
use ringkeeper_storage::fs::files::sync_dir;

use super::{Config, PortKind};

/// A file that could not be written.
#[derive(Debug)]
pub struct PersistError {
    pub path: PathBuf,
    pub source: io::Error,
}

impl fmt::Display for PersistError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path.display(), self.source)
    }
}

impl std::error::Error for PersistError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.source)
    }
}

/// Copies zoo.cfg to another name if its server lines are about to move to the dynamic file.
pub fn back_up(config: &Config) -> Result<(), PersistError> {
    let static_members = config.ensemble.as_ref().is_some_and(|ensemble| ensemble.dynamic_file.is_none());
    if !static_members || !config.reconfig_enabled {
        return Ok(());
    }
    let text = fs::read(&config.path).map_err(failed(&config.path))?;
    // It has the same secrets.
    replace_like(&beside(&config.path, ".bak"), &text, &config.path)
}

/// The files in which a server stores each configuration that it adopts while it runs.
#[derive(Clone, Debug)]
pub struct DynamicFiles {
    path: PathBuf,
    my_id: ServerId,
}

impl DynamicFiles {
    /// The files that belong to the zoo.cfg at `path`.
    pub fn new(path: &Path, my_id: ServerId) -> DynamicFiles {
        DynamicFiles { path: path.to_owned(), my_id }
    }

    /// Saves a view durably for the next start. Skips files that already have this content. Blocks.
    ///
    /// Errors: a file cannot be read or written.
    pub fn save(&self, view: &QuorumView) -> Result<(), PersistError> {
        let next = beside(&self.path, ".dynamic.next");
        // If zoo.cfg cannot be replaced, the next start at least knows the newest members from the other file.
        let pointed = self.save_current(view.current());
        match view.pending() {
            Some(pending) => self.write(&next, lines(pending, true).as_bytes()).and(pointed),
            None => pointed.and_then(|()| remove(&next)),
        }
    }

    fn save_current(&self, current: &QuorumVerifier) -> Result<(), PersistError> {
        if current.version() == 0 {
            return Ok(());
        }
        let name = beside(&self.path, &format!(".dynamic.{:x}", current.version()));
        self.write(&name, lines(current, false).as_bytes())?;
        self.point_to(&name, current)
    }

    /// A new file gets the permissions of zoo.cfg, because whoever reads that must read the members too.
    fn write(&self, file: &Path, text: &[u8]) -> Result<(), PersistError> {
        replace_like(file, text, if file.exists() { file } else { &self.path })
    }

    /// Makes zoo.cfg name the dynamic file, and removes lines that the dynamic file replaces.
    fn point_to(&self, dynamic: &Path, current: &QuorumVerifier) -> Result<(), PersistError> {
        // Keep a symbolic link, and replace its target.
        let path = fs::canonicalize(&self.path).map_err(failed(&self.path))?;
        let dynamic = fs::canonicalize(dynamic).map_err(failed(dynamic))?;
        let before = properties::read(&path).map_err(failed(&path))?;
        let after = self.edited(&before, &dynamic, current.member(self.my_id)).map_err(|error| {
            let what = format!("line {}: {}", error.line, error.what);
            failed(&path)(io::Error::new(ErrorKind::InvalidData, what))
        })?;
        if after == before { Ok(()) } else { replace(&path, &after) }
    }

    /// The text of zoo.cfg for a configuration in which this server is `me`.
    fn edited(&self, text: &[u8], dynamic: &Path, me: Option<&Member>) -> Result<Vec<u8>, SyntaxError> {
        let file = properties::parse(text)?;
        let previous = self.line_in(&file);
        let mut port_keys = Vec::new();
        let mut added = String::new();
        for kind in PortKind::ALL {
            let kept = address_to_keep(kind, &file, previous.as_ref(), me);
            if kept.is_some() || me.is_some_and(|me| kind.in_line(me).is_some()) {
                port_keys.extend(kind.keys());
            }
            if let Some(HostPort { host, port }) = kept {
                let [port_key, address_key] = kind.keys();
                added += &format!("{port_key}={port}\n{address_key}={}\n", host.as_str());
            }
        }
        edit(text, dynamic, &port_keys, &added)
    }

    /// This server's line in zoo.cfg, or in the dynamic file that it names.
    fn line_in(&self, file: &Properties) -> Option<Member> {
        let dynamic = file.get("dynamicConfigFile").and_then(|path| properties::read(Path::new(path)).ok());
        let dynamic = dynamic.and_then(|text| properties::parse(&text).ok());
        let lines = dynamic.as_ref().unwrap_or(file).entries.iter().filter(|line| line.key.starts_with("server."));
        lines.filter_map(|line| Member::parse(&line.key, &line.value).ok()).find(|member| member.id == self.my_id)
    }
}

/// What the keys of a port must say, so that it keeps its bind address. `me` is `None` for a removed server, which may
/// be added again.
fn address_to_keep(
    kind: PortKind,
    file: &Properties,
    previous: Option<&Member>,
    me: Option<&Member>,
) -> Option<HostPort> {
    if me.is_some_and(|me| kind.host_in_line(me).is_some()) {
        return None;
    }
    let port = kind.in_line(me.or(previous)?)?.port;
    let [_, address_key] = kind.keys();
    let of_key = file.get(address_key).map(|text| match text.trim_matches(['[', ']']) {
        // As at a start.
        "" => Host::new("127.0.0.1"),
        host => Host::new(host),
    });
    let host = previous.and_then(|previous| kind.host_in_line(previous)).cloned().or(of_key)?;
    (!host.is_wildcard()).then_some(HostPort { host, port })
}

/// The lines of a file, sorted as Apache sorts them.
fn lines(config: &QuorumVerifier, with_version: bool) -> String {
    let text = config.to_string();
    let mut lines: Vec<&str> = text.lines().filter(|line| with_version || !line.starts_with("version=")).collect();
    lines.sort_unstable();
    lines.join("\n")
}

/// zoo.cfg without the lines that moved to the dynamic file, and with `added` and that file's name at the end.
fn edit(text: &[u8], dynamic: &Path, port_keys: &[&str], added: &str) -> Result<Vec<u8>, SyntaxError> {
    let moves = |key: &str| {
        ["server.", "group", "weight", "dynamicConfigFile", "peerType"].iter().any(|start| key.starts_with(start))
            || port_keys.contains(&key)
    };
    let mut edited = Vec::with_capacity(text.len());
    let mut kept_from = 0;
    for entry in properties::lines(text)?.into_iter().filter(|entry| moves(&entry.key)) {
        edited.extend_from_slice(&text[kept_from..entry.span.start]);
        kept_from = entry.span.end;
    }
    edited.extend_from_slice(&text[kept_from..]);
    if !edited.is_empty() && !edited.ends_with(b"\n") {
        edited.push(b'\n');
    }
    // A backslash at the very end would join the next line to this one.
    if edited.ends_with(b"\\\n") || edited.ends_with(b"\\\r\n") {
        edited.push(b'\n');
    }
    let dynamic = properties::escape(&dynamic.to_string_lossy());
    edited.extend_from_slice(format!("{added}dynamicConfigFile={dynamic}\n").as_bytes());
    Ok(edited)
}

fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> PersistError {
    let path = path.to_owned();
    |source| PersistError { path, source }
}

/// Replaces a file as a whole, if its content differs. It keeps its permissions.
pub(super) fn replace(path: &Path, text: &[u8]) -> Result<(), PersistError> {
    replace_like(path, text, path)
}

/// Like [`replace`], with the permissions of another file.
fn replace_like(path: &Path, text: &[u8], like: &Path) -> Result<(), PersistError> {
    let permissions = |path| fs::metadata(path).map(|found| found.permissions()).ok();
    if fs::read(path).is_ok_and(|found| found == text) && permissions(path) == permissions(like) {
        return Ok(());
    }
    let temp = beside(path, ".tmp");
    // One that a crash has left may be read-only.
    let _ = fs::remove_file(&temp);
    let written = File::create(&temp).and_then(|mut file| {
        if let Some(permissions) = permissions(like) {
            file.set_permissions(permissions)?;
        }
        file.write_all(text)?;
        file.sync_all()
    });
    written.map_err(failed(&temp))?;
    fs::rename(&temp, path).map_err(failed(path))?;
    sync_parent(path)
}

pub(super) fn remove(path: &Path) -> Result<(), PersistError> {
    match fs::remove_file(path) {
        Ok(()) => sync_parent(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(failed(path)(error)),
    }
}

fn sync_parent(path: &Path) -> Result<(), PersistError> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    sync_dir(parent).map_err(|error| failed(parent)(io::Error::other(error.to_string())))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use ringkeeper_testkit::TempDir;

    use super::*;

    const STATIC: &str = "# three servers\ntickTime=2000\nserver.1=a:1:2;2181\nserver.2=b:1:2\\\n  ;2181\n\
        clientPort=2181\nclientPortListenBacklog=7\n# server.3=c:1:2\\\npeerType=participant\ndataDir=/data";

    fn members(version: i64) -> QuorumVerifier {
        let text = "server.10=k:1:2;2181\nserver.2=b:1:2:observer;2181\nserver.1=a:1:2\ngroup.1=1:10\nweight.1=3";
        QuorumVerifier::parse(text).unwrap().with_version(version)
    }

    fn edited(text: &str, dynamic: &str, moves_client: bool) -> String {
        let port_keys = if moves_client { &PortKind::Plain.keys()[..] } else { &[] };
        String::from_utf8(edit(text.as_bytes(), Path::new(dynamic), port_keys, "").unwrap()).unwrap()
    }

    #[test]
    fn zoo_cfg_keeps_its_comments_and_loses_moved_lines() {
        let edited_once = |moves_client| edited(STATIC, "/c/d.1", moves_client);
        assert_eq!(
            edited_once(true),
            "# three servers\ntickTime=2000\nclientPortListenBacklog=7\n# server.3=c:1:2\\\ndataDir=/data\n\
             dynamicConfigFile=/c/d.1\n"
        );
        assert_eq!(
            edited_once(false),
            "# three servers\ntickTime=2000\nclientPort=2181\nclientPortListenBacklog=7\n# server.3=c:1:2\\\n\
             dataDir=/data\ndynamicConfigFile=/c/d.1\n"
        );
        assert_eq!(edited("", "/\u{e9}/d", true), "dynamicConfigFile=/\\u00e9/d\n", "bytes are read as ISO-8859-1");
        let again = edited(&edited_once(true), "/c/d.2", true);
        assert_eq!(again, edited_once(true).replace("d.1", "d.2"));
    }

    /// A blank follows the backslash in the second line, so the third line is a line of its own.
    #[test]
    fn lines_end_where_they_end_for_the_parser() {
        let text = "clientPort=2181\nclientPortAddress=127.0.0.1\\ \ndataDir=/data\nserver.1=a:1:2\rtickTime=2000\\";
        let kept = "dataDir=/data\ntickTime=2000\\\n\ndynamicConfigFile=/c/d.1\n";
        assert_eq!(edited(text, "/c/d.1", true), kept);
        assert_eq!(edited(kept, "/c/d.1", true), kept);
    }

    #[test]
    fn a_view_is_kept_in_the_files_that_apache_writes() {
        let dir = TempDir::new();
        let path = dir.write("zoo.cfg", STATIC);
        let files = DynamicFiles::new(&path, ServerId(10));
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).ok();
        let mut view = QuorumView::new(members(0));
        files.save(&view).unwrap();
        assert_eq!(read("zoo.cfg").as_deref(), Some(STATIC), "what it started with stays where it is");

        view.see(members(0x1_0000_0000));
        files.save(&view).unwrap();
        // Sorted as whole lines.
        let lines = "group.1=1:10\nserver.10=k:1:2:participant;0.0.0.0:2181\nserver.1=a:1:2:participant\n\
            server.2=b:1:2:observer;0.0.0.0:2181\n";
        let next = format!("{lines}version=100000000\nweight.10=1\nweight.1=3");
        assert_eq!(read("zoo.cfg.dynamic.next"), Some(next));
        assert_eq!(read("zoo.cfg").as_deref(), Some(STATIC));

        view.activate(members(0x1_0000_0000));
        files.save(&view).unwrap();
        files.save(&view).unwrap();
        assert_eq!(read("zoo.cfg.dynamic.next"), None);
        assert_eq!(read("zoo.cfg.dynamic.100000000"), Some(format!("{lines}weight.10=1\nweight.1=3")));
        let named =
            format!("dynamicConfigFile={}/zoo.cfg.dynamic.100000000\n", dir.path().canonicalize().unwrap().display());
        assert!(read("zoo.cfg").unwrap().ends_with(&named));
        assert!(!read("zoo.cfg").unwrap().contains("clientPort="), "this server's client port stands there, too");
    }

    #[test]
    fn whoever_may_read_zoo_cfg_may_read_the_members() {
        let dir = TempDir::new();
        let path = dir.write("zoo.cfg", STATIC);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o604)).unwrap();
        DynamicFiles::new(&path, ServerId(1)).save(&QuorumView::new(members(1))).unwrap();
        assert_eq!(fs::metadata(beside(&path, ".dynamic.1")).unwrap().permissions().mode() & 0o777, 0o604);
    }

    #[test]
    fn zoo_cfg_keeps_a_bind_address_that_the_line_lacks() {
        let dir = TempDir::new();
        let path = dir.write("zoo.cfg", "clientPort=1\nclientPortAddress=10.0.0.1\nserver.1=a:1:2\n");
        let steps = [
            ("server.1=a:1:2;7", "clientPort=7 clientPortAddress=10.0.0.1"),
            ("server.1=a:1:2;8;[::1]:9", "clientPort=8 clientPortAddress=10.0.0.1"),
            ("server.1=a:1:2;h:8;9", "secureClientPort=9 secureClientPortAddress=0:0:0:0:0:0:0:1"),
            ("server.1=a:1:2;h:8;[::]:9", ""),
            ("server.2=b:1:2;8", "clientPort=8 clientPortAddress=h"),
            ("server.1=a:1:2;7;9", "clientPort=7 clientPortAddress=h"),
        ];
        for ((line, expected), version) in steps.into_iter().zip(1..) {
            let view = QuorumView::new(QuorumVerifier::parse(line).unwrap().with_version(version));
            for _ in 0..2 {
                DynamicFiles::new(&path, ServerId(1)).save(&view).unwrap();
                let text = fs::read_to_string(&path).unwrap();
                let keys: Vec<&str> = text.lines().filter(|line| !line.starts_with("dynamicConfigFile")).collect();
                assert_eq!(keys.join(" "), expected, "{line}");
            }
        }
    }

    /// As for a container, where zoo.cfg is often a mount of its own.
    #[test]
    fn a_proposed_view_is_kept_without_zoo_cfg() {
        let dir = TempDir::new();
        let files = DynamicFiles::new(&dir.path().join("zoo.cfg"), ServerId(1));
        let mut view = QuorumView::new(members(1));
        view.see(members(2));
        files.save(&view).unwrap_err();
        let next = dir.path().join("zoo.cfg.dynamic.next");
        assert!(fs::read_to_string(&next).unwrap().contains("version=2"));
        view.activate(members(2));
        files.save(&view).unwrap_err();
        assert!(next.exists(), "zoo.cfg still names the members before");
    }

    #[test]
    fn a_directory_that_cannot_be_written_to_is_named() {
        let files = DynamicFiles::new(Path::new("/proc/nowhere/zoo.cfg"), ServerId(1));
        let view = QuorumView::new(members(1));
        let error = files.save(&view).unwrap_err().to_string();
        assert!(error.starts_with("/proc/nowhere/zoo.cfg.dynamic.1.tmp: "), "{error}");
    }
}

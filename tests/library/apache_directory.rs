//! Reads the data directories of real Apache servers, both intact and damaged. `tests/migration/golden.py` makes them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use ringkeeper_core::proto::client::AclList;
use ringkeeper_core::tree::snapshot_format::{Decoded, Decoder, Encoder, FormatError, Framing, SnapshotSource};
use ringkeeper_core::tree::{DataTree, Meta, Owner};
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::log::replay::{Continuity, Replay};
use ringkeeper_storage::open::{self, Options};
use ringkeeper_storage::readers::{LogFile, find_logs};
use ringkeeper_storage::snapshot::{self, SnapshotFile};

const VERSIONS: [&str; 3] = ["3.8", "3.9", "3.10"];
/// Releases whose clusters can move to ringkeeper directly, but whose logs say less.
const OLD_VERSIONS: [&str; 3] = ["3.4", "3.5", "3.7"];
/// The transaction in the name of the second snapshot.
const RESTARTED_AT: Zxid = Zxid(0x3b);

fn golden(version: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(format!("apache-{version}"))
}

fn load(dir: &Path, zxid: Zxid) -> DataTree {
    let is_it = |file: &SnapshotFile| file.zxid == zxid;
    let file = snapshot::list(dir).unwrap().into_iter().find(is_it).unwrap();
    snapshot::load(&file).unwrap().data_tree
}

fn decode(bytes: &[u8]) -> Result<Decoded, FormatError> {
    let mut decoder = Decoder::new(Framing::File, RESTARTED_AT);
    let consumed = decoder.feed(bytes)?;
    decoder.finish(&bytes[consumed..])
}

/// All znodes by path, as they are stored.
fn znodes(data_tree: &DataTree) -> BTreeMap<String, (Option<Vec<u8>>, AclList, Meta)> {
    let mut found = BTreeMap::new();
    let mut walk = data_tree.tree().walk();
    while let Some((path, znode)) = walk.next() {
        let value = (znode.data().map(<[u8]>::to_vec), znode.acl().clone(), znode.meta());
        found.insert(String::from_utf8(path.to_vec()).unwrap(), value);
    }
    found
}

/// All znodes in the format of `dump.txt`, which a client of the Apache server wrote: path, data, Stat and ACL.
fn dump(data_tree: &DataTree) -> String {
    let mut lines = Vec::new();
    let mut walk = data_tree.tree().walk();
    while let Some((path, znode)) = walk.next() {
        let path = if path.is_empty() { "/".into() } else { String::from_utf8_lossy(path) };
        let data = znode.data().map_or("null".to_owned(), |data| {
            format!("\"{}\"", data.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
        });
        let stat = znode.stat();
        // The Apache server supports TTL znodes, so it does not show their time to live as an owner.
        let is_ttl = Owner(stat.ephemeral_owner).0 >> 56 == -1;
        let stat = [
            stat.czxid,
            stat.mzxid,
            stat.ctime_ms,
            stat.mtime_ms,
            stat.version.into(),
            stat.cversion.into(),
            stat.aversion.into(),
            if is_ttl { 0 } else { stat.ephemeral_owner },
            stat.data_length.into(),
            stat.num_children.into(),
            stat.pzxid,
        ]
        .map(|field| field.to_string())
        .join(" ");
        let acl = match znode.acl().entries() {
            None => "31:world:anyone".to_owned(),
            Some(entries) => {
                let entry = |acl: &ringkeeper_core::proto::client::Acl| {
                    format!("{}:{}:{}", acl.perms, acl.id.scheme, acl.id.id)
                };
                entries.iter().map(entry).collect::<Vec<_>>().join(" ")
            }
        };
        lines.push(format!("{path}\t{data}\t{stat}\t{acl}\n"));
    }
    lines.sort();
    lines.concat()
}

#[test]
fn a_replay_from_the_first_snapshot_has_apaches_digest_at_every_transaction() {
    for version in VERSIONS {
        let dir = golden(version);
        let mut data_tree = load(&dir, Zxid(0));
        let mut digests = 0;
        for record in find_logs(&dir).unwrap().iter().flat_map(LogFile::all_entries) {
            let logged = record.logged().unwrap();
            data_tree.apply(&logged.header, &logged.txn);
            if let Some(digest) = logged.digest {
                assert_eq!(data_tree.tree().digest(), digest, "{version}, after {:?}", logged.header);
                digests += 1;
            }
            if logged.header.zxid == RESTARTED_AT {
                let written = load(&dir, RESTARTED_AT);
                assert_eq!(znodes(&data_tree), znodes(&written), "{version}");
                assert_eq!(data_tree.sessions(), written.sessions(), "{version}");
            }
        }
        assert!(digests > 60, "{version}: {digests}");
        assert_eq!(dump(&data_tree), fs::read_to_string(dir.join("dump.txt")).unwrap(), "{version}");
    }
}

#[test]
fn taking_over_reads_the_newest_snapshot_and_the_later_log() {
    for version in VERSIONS {
        let dir = golden(version);
        let loaded = snapshot::load(&snapshot::list(&dir).unwrap()[0]).unwrap();
        assert_eq!((loaded.file.zxid, loaded.unknown_acls), (RESTARTED_AT, 0));
        assert_eq!(loaded.last_recorded, Some(RESTARTED_AT), "{version}");
        let mut replay = Replay::on(loaded.data_tree);
        open::interleaved_logs::replay(&DataDirs::same(&dir), &[], [true, false], &mut replay).unwrap();
        assert_eq!(replay.applied, (replay.last().0 - 0x3b) as u64);
        assert_eq!((replay.continuity, replay.files.len()), (Continuity::Proven, 1));
        assert_eq!(dump(&replay.data_tree), fs::read_to_string(dir.join("dump.txt")).unwrap(), "{version}");
    }
}

/// They have no digests, and sessions that end without a list of their znodes.
#[test]
fn the_data_of_old_releases_is_taken_over() {
    for version in OLD_VERSIONS {
        let dir = std::env::temp_dir().join(format!("ringkeeper-{}-old-{version}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        for file in fs::read_dir(golden(version)).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), dir.join(file.file_name())).unwrap();
        }
        let recovered = open::recover(&DataDirs::same(&dir), &Options::default());
        fs::remove_dir_all(&dir).unwrap();
        let data_tree = recovered.unwrap_or_else(|error| panic!("{version}: {error}")).data_tree;
        let expected = fs::read_to_string(golden(version).join("dump.txt")).unwrap();
        // ZooKeeper 3.4 has no /zookeeper/config. All later releases add it, which also changes its parent.
        let is_added = |line: &str| line.starts_with("/zookeeper/config\t") || line.starts_with("/zookeeper\t");
        let same = |dump: &str| -> Vec<String> {
            dump.lines().filter(|line| version != "3.4" || !is_added(line)).map(str::to_owned).collect()
        };
        assert_eq!(same(&dump(&data_tree)), same(&expected), "{version}");
    }
}

#[test]
fn a_snapshot_written_again_says_the_same() {
    for version in VERSIONS {
        let dir = golden(version);
        let data_tree = load(&dir, RESTARTED_AT);
        let source = SnapshotSource::of(&data_tree, true);
        let (mut bytes, mut chunk) = (Vec::new(), Vec::new());
        let mut encoder = Encoder::new(&source, Framing::File);
        while encoder.next_chunk(&mut chunk) {
            bytes.extend_from_slice(&chunk);
        }
        let again = decode(&bytes).unwrap().data_tree;
        assert_eq!(znodes(&again), znodes(&data_tree));
        assert_eq!(again.sessions(), data_tree.sessions());
        assert_eq!(again.tree().digest(), data_tree.tree().digest());

        // The files differ in the order of siblings and ACLs, so only their lengths are compared. Apache 3.8 does not
        // write the last section. Apache writes one ACL twice: that of /zookeeper/config, and an equal one.
        let apache = fs::read(dir.join("snapshot.3b")).unwrap();
        let (last_section, read_only_acl) = (8 + 13, 8 + 4 + 4 + (4 + 5) + (4 + 6));
        let apache_bytes = apache.len() + if version == "3.8" { last_section } else { 0 };
        assert_eq!(bytes.len() + read_only_acl, apache_bytes, "{version}");
        // The header with the sessions, and the section with the digest, must be equal.
        assert_eq!(bytes[..32], apache[..32], "{version}");
        let digest_at = |end: usize| end - last_section - (20 + 13);
        let (ours, theirs) = (digest_at(bytes.len()), digest_at(apache_bytes));
        assert_eq!(bytes[ours..ours + 20], apache[theirs..theirs + 20], "{version}");

        let mut replay = Replay::on(data_tree);
        open::interleaved_logs::replay(&DataDirs::same(&dir), &[], [true, false], &mut replay).unwrap();
        let data_tree = replay.data_tree;
        let again = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("apache-{version}-again"));
        let _ = fs::remove_dir_all(&again);
        fs::create_dir_all(&again).unwrap();
        snapshot::write(&again, &SnapshotSource::of(&data_tree, true), |_| {}).unwrap();
        let written = snapshot::load(&snapshot::list(&again).unwrap()[0]).unwrap();
        assert_eq!(znodes(&written.data_tree), znodes(&data_tree));
    }
}

#[test]
fn no_corruption_to_a_snapshot_goes_unseen() {
    corrupt_snapshots(5);
}

#[test]
fn no_corruption_to_a_log_goes_unseen() {
    corrupt_logs(5);
}

#[test]
#[ignore = "slow; part of the suite `more-cases`"]
fn no_corruption_goes_unseen_in_more_cases() {
    corrupt_snapshots(1);
    corrupt_logs(1);
}

/// Cuts the golden snapshots, and flips their bits. Tries one case in `stride`.
fn corrupt_snapshots(stride: usize) {
    for version in VERSIONS {
        let bytes = fs::read(golden(version).join("snapshot.3b")).unwrap();
        let digest = decode(&bytes).unwrap().data_tree.tree().digest();
        for len in (0..bytes.len()).step_by(stride) {
            if let Ok(decoded) = decode(&bytes[..len]) {
                assert_eq!(decoded.data_tree.tree().digest(), digest, "{version}, cut at {len}");
            }
        }
        for bit in (0..8 * bytes.len()).step_by(stride) {
            let mut corrupt = bytes.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&corrupt).is_err(), "{version}, bit {bit}");
        }
    }
}

/// Replays a copy of the logs on the first snapshot. In the copy, the file `name` contains `bytes`.
fn replay_with(version: &str, name: &str, bytes: &[u8], test: &str) -> Result<DataTree, String> {
    let dir = std::env::temp_dir().join(format!("ringkeeper-{}-{test}", std::process::id()));
    fs::create_dir_all(&dir).unwrap();
    for log in ["log.1", "log.3c"] {
        fs::copy(golden(version).join(log), dir.join(log)).unwrap();
    }
    fs::write(dir.join(name), bytes).unwrap();
    let mut replay = Replay::on(load(&golden(version), Zxid(0)));
    let report = open::interleaved_logs::replay(&DataDirs::same(&dir), &[], [true, false], &mut replay);
    fs::remove_dir_all(&dir).unwrap();
    report.map(|_| replay.data_tree).map_err(|error| error.to_string())
}

/// Cuts the golden logs, and flips their bits. Tries one case in `stride`.
fn corrupt_logs(stride: usize) {
    let version = "3.9";
    let replay_with = |name: &str, bytes: &[u8]| replay_with(version, name, bytes, &format!("log-damage-{stride}"));
    for name in ["log.1", "log.3c"] {
        let bytes = fs::read(golden(version).join(name)).unwrap();
        let whole = replay_with(name, &bytes).unwrap();
        // The version and the dbid in the header are left out, because neither ringkeeper nor Apache checks them. Of
        // the other bits, at most every 37th is flipped, to save time.
        for bit in (0..8 * bytes.len()).step_by(37 * stride).filter(|bit| !(4..16).contains(&(bit / 8))) {
            let mut corrupt = bytes.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            match replay_with(name, &corrupt) {
                // A wrong magic number does no harm if all records can be read.
                Ok(data_tree) => assert_eq!(data_tree.tree().digest(), whole.tree().digest(), "bit {bit}"),
                Err(error) => assert!(error.contains(&format!("{name} is damaged at byte ")), "{error}"),
            }
        }
        for len in (0..bytes.len()).step_by(7 * stride) {
            // A crash may cut the newest file, so the server uses the records before the cut. In an older file, a cut
            // is an error.
            let mut padded = bytes[..len].to_vec();
            padded.resize(1 << 16, 0);
            for cut in [&bytes[..len], &padded[..]] {
                match replay_with(name, cut) {
                    Ok(data_tree) => {
                        assert_eq!(name, "log.3c", "cut at {len}");
                        assert!(data_tree.tree().zxid() < whole.tree().zxid());
                    }
                    Err(error) => assert_eq!(name, "log.1", "cut at {len}: {error}"),
                }
            }
        }
    }
}

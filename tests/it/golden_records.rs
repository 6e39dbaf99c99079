//! The small files in `dataDir` keep their formats.

use std::fs;
use std::path::Path;

use ringkeeper_core::types::{Epoch, WallMs, Zxid};
use ringkeeper_core::zab::guard::Acceptance;
use ringkeeper_storage::directory::{LOG_DIR, LOG_OWNER, recorded_path};
use ringkeeper_storage::journal::{self, AclVersion, Filter, TimeSpent};
use ringkeeper_storage::meta::{accepted_loss, open_segments, restored, serving};
use ringkeeper_testkit::*;

#[test]
fn the_golden_records_are_read_and_written_unchanged() {
    let golden = repository().join("tests/golden/records-1");
    let dir = Dir::new();
    let accepted = accepted_loss::load(&golden).unwrap().unwrap();
    assert_eq!(
        (accepted.state.zxid, accepted.epoch, accepted.acceptance),
        (Zxid(0x2_0000_0005), Epoch(3), Acceptance::Split)
    );
    accepted_loss::save(dir.path(), accepted).unwrap();
    let restore = restored::load(&golden).unwrap().unwrap();
    assert_eq!((restore.zxid, restore.least_epoch(WallMs(0))), (Zxid(0x2_0000_0005), Epoch(31_536_000)));
    restored::save(dir.path(), restore, false).unwrap();
    let open = open_segments::load(&golden).unwrap().unwrap();
    assert_eq!((open.segments.len(), open.reached, open.stopped), (2, Some(Zxid(0x10)), Some(Zxid(0x2a))));
    open_segments::save(dir.path(), &open).unwrap();
    for name in ["acceptedLoss", "restored", "openSegments"] {
        assert_eq!(fs::read(dir.path().join(name)).unwrap(), fs::read(golden.join(name)).unwrap(), "{name}");
    }
}

#[test]
fn the_golden_heartbeat_and_events_are_read_and_written_unchanged() {
    let golden = repository().join("tests/golden/records-2");
    let dir = Dir::new();
    assert!(serving::last_ms(&golden).is_some());
    serving::renew(dir.path()).unwrap();
    let mut events = journal::read(&golden, &Filter::default(), |_| {}).events;
    events.sort_by_key(|event| event.time);
    assert_eq!(events[0].spent, Some(TimeSpent { queue: 1, link: 790, flush: 20, quorum: 4, unknown: 3, client: 0 }));
    assert_eq!(events[1].znodes[0].parent_acl, Some(AclVersion { czxid: 0x1_0000_00b0, aversion: 1 }));
    journal::append(dir.path(), false, &events).unwrap();
    for name in ["serving", "journal"] {
        assert_eq!(fs::read(dir.path().join(name)).unwrap(), fs::read(golden.join(name)).unwrap(), "{name}");
    }
}

#[test]
fn the_golden_paths_of_the_directories_are_read() {
    let golden = repository().join("tests/golden/records-2");
    for (name, path) in [(LOG_DIR, "/mnt/log/version-2"), (LOG_OWNER, "/mnt/data/version-2")] {
        assert_eq!(recorded_path(&golden, name).as_deref(), Some(Path::new(path)));
    }
}

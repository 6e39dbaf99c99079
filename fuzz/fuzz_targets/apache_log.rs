//! A log of Apache ZooKeeper, as the server imports it and as the tools read it.
#![no_main]

use std::fs;
use std::ops::ControlFlow;

use libfuzzer_sys::fuzz_target;
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::readers::{Purpose, Survey, find_logs};

fuzz_target!(|data: &[u8]| {
    // On most systems, `/dev/shm` is in memory.
    let dir = format!("/dev/shm/ringkeeper-fuzz-log-{}", std::process::id());
    let path = format!("{dir}/log.1");
    let mut log = b"ZKLG\0\0\0\x02\0\0\0\0\0\0\0\0".to_vec();
    log.extend_from_slice(data);
    fs::create_dir_all(&dir).and_then(|()| fs::write(&path, &log)).expect("a file can be written");
    let files = find_logs(dir.as_ref()).expect("the directory can be listed");
    Survey::of(&files, None).expect("the file can be read");
    for mut last in [Zxid::ZERO, Zxid(0x3b)] {
        let _ = Survey::new(Purpose::Start, Some(last)).file(&files[0], &mut |_, logged| {
            assert!(logged.header.zxid > last, "what it yields is in order");
            last = logged.header.zxid;
            Ok(ControlFlow::Continue(()))
        });
    }
    fs::remove_dir_all(&dir).expect("it is there");
});

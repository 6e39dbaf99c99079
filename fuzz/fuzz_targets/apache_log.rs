//! A log of Apache ZooKeeper, as the server imports it and as the tools read it.
#![no_main]

use std::fs;

use libfuzzer_sys::fuzz_target;
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::apache::apache_history::History;
use ringkeeper_storage::readers::{Survey, find_logs};

fuzz_target!(|data: &[u8]| {
    // On most systems, `/dev/shm` is in memory.
    let dir = format!("/dev/shm/ringkeeper-fuzz-log-{}", std::process::id());
    let path = format!("{dir}/log.1");
    let mut log = b"ZKLG\0\0\0\x02\0\0\0\0\0\0\0\0".to_vec();
    log.extend_from_slice(data);
    fs::create_dir_all(&dir).and_then(|()| fs::write(&path, &log)).expect("a file can be written");
    if let Ok(files) = find_logs(path.as_ref()) {
        let mut survey = Survey::new();
        for file in &files {
            survey.file(file, |_| {}).expect("the file can be read");
        }
        survey.finish();
    }
    for after in [Zxid::ZERO, Zxid(0x3b)] {
        let history = History::open(dir.as_ref(), after).expect("the directory can be listed");
        let mut last = after;
        for record in history.map_while(Result::ok) {
            assert!(record.logged().header.zxid > last, "what it yields is in order");
            last = record.logged().header.zxid;
        }
    }
    fs::remove_dir_all(&dir).expect("it is there");
});

//! A snapshot, as the server reads it from a file and from a leader, and as the tools read it.
#![no_main]

use std::fs;

use libfuzzer_sys::fuzz_target;
use ringkeeper_core::tree::snapshot_format::{Decoder, Framing};
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::readers::SnapshotReader;

fuzz_target!(|data: &[u8]| {
    for form in [Framing::File, Framing::Stream] {
        let mut decoder = Decoder::new(form, Zxid(0x3b));
        if let Ok(consumed) = decoder.feed(data) {
            let _ = decoder.finish(&data[consumed..]);
        }
    }
    // On most systems, `/dev/shm` is in memory.
    let path = format!("/dev/shm/ringkeeper-fuzz-snapshot-{}", std::process::id());
    fs::write(&path, data).expect("a file can be written");
    if let Ok(mut reader) = SnapshotReader::open(path.as_ref()) {
        while reader.read().is_ok_and(|znode| znode.is_some()) {}
    }
    fs::remove_file(&path).expect("it is there");
});

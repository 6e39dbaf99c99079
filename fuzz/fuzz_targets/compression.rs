//! Compressed snapshots: any bytes are read as gzip and as the stream of snappy-java.
#![no_main]

use std::io::Read as _;

use libfuzzer_sys::fuzz_target;
use ringkeeper_storage::snapshot::compression::Compression;

/// The content is read up to this size, because both formats can expand their input more than a thousandfold.
const CONTENT_BYTES_MAX: u64 = 1 << 20;

fuzz_target!(|data: &[u8]| {
    for compression in [Compression::Gzip, Compression::Snappy] {
        for head in [&b""[..], compression.magic(), b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01"] {
            let file = [head, data].concat();
            let mut content = Vec::new();
            let _ = compression.reader(&file[..]).take(CONTENT_BYTES_MAX).read_to_end(&mut content);
        }
    }
});

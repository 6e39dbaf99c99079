//! The files `acceptedEpoch`, `currentEpoch` and `sessionIds`, separated by zero bytes. If they can be loaded, the
//! epochs are consistent, and stay the same when they are saved and loaded again.
#![no_main]

use std::fs;

use libfuzzer_sys::fuzz_target;
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::meta::epoch;

const NAMES: [&str; 3] = ["acceptedEpoch", "currentEpoch", "sessionIds"];
const LAST: Zxid = Zxid(3 << 32 | 7);

fuzz_target!(|data: &[u8]| {
    // On most systems, `/dev/shm` is in memory.
    let dir = format!("/dev/shm/ringkeeper-fuzz-epochs-{}", std::process::id());
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir).expect("a directory can be made");
    for (name, text) in NAMES.iter().zip(data.split(|byte| *byte == 0)) {
        fs::write(format!("{dir}/{name}"), text).expect("a file can be written");
    }
    let Ok(epochs) = epoch::load(dir.as_ref(), LAST) else { return };
    assert!(epochs.current <= epochs.accepted && epochs.current.0 >= LAST.epoch(), "{epochs:?}");
    epoch::save(dir.as_ref(), epochs, None).expect("there is room");
    assert_eq!(epoch::load(dir.as_ref(), LAST).expect("it was saved"), epochs);
});

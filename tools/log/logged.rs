//! A transaction that was read from a log, and the names of its types.

use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_storage::readers::Entry;

/// A record and the transaction in it.
pub struct Logged<'a> {
    pub entry: &'a Entry,
    pub txn: LoggedTxn<'a>,
}

/// The types that a log may hold, with ZooKeeper's names (`Request.op2String`).
pub const TYPES: [(i32, &str); 14] = [
    (1, "create"),
    (15, "create2"),
    (19, "createContainer"),
    (21, "createTTL"),
    (2, "delete"),
    (20, "deleteContainer"),
    (5, "setData"),
    (7, "setACL"),
    (13, "check"),
    (14, "multi"),
    (16, "reconfig"),
    (-10, "createSession"),
    (-11, "closeSession"),
    (-1, "error"),
];

/// The type in a transaction's header: a reconfig is only told from a setData here.
pub fn type_code(payload: &[u8]) -> i32 {
    payload.get(28..32).map_or(0, |code| i32::from_be_bytes(code.try_into().expect("4 bytes")))
}

/// ZooKeeper's name of a type.
pub fn type_name(code: i32) -> String {
    let name = TYPES.iter().find(|(known, _)| *known == code).map(|(_, name)| (*name).to_owned());
    name.unwrap_or_else(|| format!("unknown {code}"))
}

//! The names of the types of logged transactions.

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

/// ZooKeeper's name of a type.
pub fn type_name(code: i32) -> String {
    let name = TYPES.iter().find(|(known, _)| *known == code).map(|(_, name)| (*name).to_owned());
    name.unwrap_or_else(|| format!("unknown {code}"))
}

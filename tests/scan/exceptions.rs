//! The pairs that may exceed a limit, and why.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    Growth,
    Turn,
}

struct Exception {
    dimension: &'static str,
    operations: &'static [&'static str],
    limit: Limit,
    reason: &'static str,
}

const EXCEPTIONS: &[Exception] = &[
    Exception {
        dimension: "ACL entries",
        operations: &[
            "exists",
            "getData",
            "getChildren",
            "getAllChildrenNumber",
            "multiRead",
            "setData",
            "multi",
            "delete",
        ],
        limit: Limit::Growth,
        reason: "a check reads the entries until one matches, as in Apache",
    },
    Exception {
        dimension: "value length",
        operations: &["setACL"],
        limit: Limit::Growth,
        reason: "a new version of a znode has a copy of its data",
    },
];

pub fn reason(dimension: &str, operation: &str, limit: Limit) -> Option<&'static str> {
    let applies =
        |it: &&Exception| it.dimension == dimension && it.operations.contains(&operation) && it.limit == limit;
    EXCEPTIONS.iter().find(applies).map(|it| it.reason)
}

//! The pairs that may exceed a limit, and why.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    Growth,
    Turn,
}

struct Exception {
    dimensions: &'static [&'static str],
    operations: &'static [&'static str],
    limit: Limit,
    reason: &'static str,
}

const EXCEPTIONS: &[Exception] = &[
    Exception {
        dimensions: &["ACL entries"],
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
        dimensions: &["value length"],
        operations: &["setACL"],
        limit: Limit::Growth,
        reason: "a new version of a znode has a copy of its data",
    },
    Exception {
        dimensions: &["TTL znodes"],
        operations: &["catch-up"],
        limit: Limit::Turn,
        reason: "the indexes are built at the end, while the server has no clients",
    },
];

pub fn reason(dimension: &str, operation: &str, limit: Limit) -> Option<&'static str> {
    let applies =
        |it: &&Exception| it.dimensions.contains(&dimension) && it.operations.contains(&operation) && it.limit == limit;
    EXCEPTIONS.iter().find(applies).map(|it| it.reason)
}

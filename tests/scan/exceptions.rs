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
            "closeSession",
            "expiry",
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
        dimensions: &["TTL znodes", "containers", "quotas", "connections"],
        operations: &["catch-up"],
        limit: Limit::Turn,
        reason: "the indexes are built at the end, while the server has no clients",
    },
    Exception {
        dimensions: &["name length"],
        operations: &["tick"],
        limit: Limit::Growth,
        reason: "the metrics look up the name of each top-level znode that they count",
    },
    Exception {
        dimensions: &["parts of a multi", "ephemerals"],
        operations: &["long multi", "failed multi", "end of the session"],
        limit: Limit::Turn,
        reason: "a transaction is applied at once, as in Apache",
    },
    Exception {
        dimensions: &["ACL entries"],
        operations: &["create", "setACL"],
        limit: Limit::Turn,
        reason: "a request's ACL is validated at once, as in Apache",
    },
    Exception {
        dimensions: &["outstanding requests", "outstanding requests x depth"],
        operations: &["multis in one flush"],
        limit: Limit::Turn,
        reason: "a commit looks for the recursive watches of all its changes at once, and here no batch is ever full",
    },
    Exception {
        dimensions: &["distinct ACLs"],
        operations: &["snapshot"],
        limit: Limit::Turn,
        reason: "a helper thread makes the table of ACLs at once, and the shard only copies a pointer for each",
    },
    Exception {
        dimensions: &["connections"],
        operations: &["tick"],
        limit: Limit::Turn,
        reason: "a tick visits each connection of its shard: 5 ms for about 40,000",
    },
];

pub fn reason(dimension: &str, operation: &str, limit: Limit) -> Option<&'static str> {
    let applies =
        |it: &&Exception| it.dimensions.contains(&dimension) && it.operations.contains(&operation) && it.limit == limit;
    EXCEPTIONS.iter().find(applies).map(|it| it.reason)
}

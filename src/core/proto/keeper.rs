//! The extensions of ClickHouse's Keeper to ZooKeeper's protocol.
//!
//! A ClickHouse server reads [`FEATURE_FLAGS`] first in each session, and then uses the requests that this text names.
//! Without it, the session is one of ZooKeeper's. Source: `KeeperFeatureFlags.h`, `ZooKeeperImpl.cpp` in ClickHouse.

use crate::jute::Reader;

/// What a client takes its requests and answers for. The same bytes differ in a few places.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Dialect {
    /// Apache's: the client has not asked for more.
    #[default]
    Zookeeper,
    /// The client has read which features of ClickHouse's Keeper there are.
    Keeper,
}

impl Dialect {
    /// The longest frame that a client may send. `usual` is `jute.maxbuffer`.
    pub fn frame_bytes_max(self, usual: usize) -> usize {
        if self == Dialect::Keeper { usual.max(MULTI_READ_BYTES_MAX) } else { usual }
    }
}

/// The path whose data are the features. There is no such znode.
pub const FEATURE_FLAGS: &str = "/keeper/feature_flags";
/// The path that older ClickHouse servers read. Its data are `API_VERSION_TEXT`.
pub const API_VERSION: &str = "/keeper/api_version";
/// Here a client reads how many bytes a request may have, as a decimal number. There is no such znode.
pub const REQUEST_BYTES_MAX: &str = "/keeper/max_request_size";

/// The longest request of a client that uses the features, unless `jute.maxbuffer` is larger. ClickHouse puts the paths
/// of a whole replication queue into one multiRead. Other requests above `jute.maxbuffer` fail, and the session stays.
pub const MULTI_READ_BYTES_MAX: usize = 16 << 20;
/// The protocol version in the handshake of a ClickHouse server with `use_xid_64`. An additional byte follows it.
pub const PROTOCOL_VERSION_XID_64: i32 = 11;

/// The version with the first three features, before there were flags.
const API_VERSION_TEXT: &str = "3";

/// The features by the number of their bit. ClickHouse has named them.
const FEATURES: [(u8, &str); 14] = [
    (0, "FILTERED_LIST"),
    (1, "MULTI_READ"),
    (2, "CHECK_NOT_EXISTS"),
    (3, "CREATE_IF_NOT_EXISTS"),
    (4, "REMOVE_RECURSIVE"),
    (5, "MULTI_WATCHES"),
    (6, "CHECK_STAT"),
    (7, "PERSISTENT_WATCHES"),
    (8, "CREATE_WITH_STATS"),
    (9, "TRY_REMOVE"),
    (10, "LIST_WITH_STAT_AND_DATA"),
    (CREATE_TTL, "CREATE_TTL"),
    (13, "CREATE_CONTAINER"),
    (14, "MAX_REQUEST_SIZE"),
];
/// Needs `extendedTypesEnabled`.
const CREATE_TTL: u8 = 12;

/// The query for the features, in one of its two forms.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FeatureQuery {
    Features,
    Version,
}

impl FeatureQuery {
    /// The query that a getData with this body means.
    #[inline]
    pub fn from_body(body: &[u8]) -> Option<FeatureQuery> {
        let path = Reader::new(body).buffer().ok()??;
        [FeatureQuery::Features, FeatureQuery::Version].into_iter().find(|query| query.path().as_bytes() == path)
    }

    pub fn path(self) -> &'static str {
        match self {
            FeatureQuery::Features => FEATURE_FLAGS,
            FeatureQuery::Version => API_VERSION,
        }
    }

    /// The data of the reply. In the flags, the highest bit of the first byte is feature 0.
    pub fn reply_data(self, has_times_to_live: bool) -> Vec<u8> {
        if self == FeatureQuery::Version {
            return API_VERSION_TEXT.into();
        }
        let mut flags = vec![0; 2];
        for (bit, _) in FEATURES.iter().filter(|(bit, _)| *bit != CREATE_TTL || has_times_to_live) {
            flags[usize::from(bit / 8)] |= 0x80 >> (bit % 8);
        }
        flags
    }
}

/// Which children a client wants (`ListRequestType`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListRequestType {
    All,
    Persistent,
    Ephemeral,
}

impl ListRequestType {
    pub fn from_wire(code: u8) -> Option<ListRequestType> {
        [ListRequestType::All, ListRequestType::Persistent, ListRequestType::Ephemeral].get(usize::from(code)).copied()
    }
}

/// What a list of children contains besides the names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListDetails {
    pub stats: bool,
    pub data: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_feature_is_the_highest_bit() {
        assert_eq!(FeatureQuery::Features.reply_data(false), [0b1111_1111, 0b1110_0110]);
        assert_eq!(FeatureQuery::Features.reply_data(true), [0b1111_1111, 0b1110_1110]);
        assert_eq!(FeatureQuery::Version.reply_data(true), b"3");
    }
}

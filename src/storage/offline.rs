//! What commands make of the data, outside of a running server.

pub mod for_apache;
pub mod subtree;
pub mod summary;

//! Keeps values that ACLs protect at the source away from the target, where every znode is open.
//!
//! A path is protected if its ACL, or that of an ancestor, denies reads to `world:anyone` at any time of the recording.
//! Applications often create a znode first and restrict it afterwards, so the ACL at the time of a write is not enough.
//!
//! Each value of a protected path becomes filler of the same length. The filler depends only on the zxid of the write.
//! So it confirms no guess of the value, as a hash would, and the final comparison still finds a lost write.

use std::hash::{DefaultHasher, Hasher as _};
use std::iter;

use ringkeeper_core::proto::client::{AclList, perms};
use ringkeeper_core::proto::txn::Txn;
use ringkeeper_core::random::SplitMix64;
use ringkeeper_core::tree::{Tree, acl};
use ringkeeper_core::types::Zxid;

/// The size of the set of protected paths. The fuller it is, the more public values become filler too.
const FILTER_BYTES: usize = 16 << 20;

#[derive(Default)]
pub struct Redaction {
    /// A Bloom filter with one hash function. It is empty while no path is protected.
    protected: Vec<u8>,
}

impl Redaction {
    pub fn add_tree(&mut self, tree: &Tree) {
        let mut walk = tree.walk();
        while let Some((path, znode)) = walk.next() {
            self.add(&String::from_utf8_lossy(path), znode.acl());
        }
    }

    pub fn add_transaction(&mut self, txn: &Txn<'_>) {
        for part in txn.applied_parts() {
            if let Txn::Create { path, acl, .. } | Txn::SetAcl { path, acl, .. } = part {
                self.add(path, acl);
            }
        }
    }

    /// What the target gets for a value that the transaction `mzxid` has written.
    pub fn value(&self, path: &str, data: Option<&[u8]>, mzxid: Zxid) -> Option<Vec<u8>> {
        data.map(|data| if self.is_protected(path) { filler(mzxid, data.len()) } else { data.to_vec() })
    }

    fn add(&mut self, path: &str, list: &AclList) {
        if acl::check(list, perms::READ, &[]).is_err() {
            if self.protected.is_empty() {
                self.protected = vec![0; FILTER_BYTES];
            }
            let (index, mask) = bit_of(path);
            self.protected[index] |= mask;
        }
    }

    fn is_protected(&self, path: &str) -> bool {
        let with_ancestors = iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0));
        !self.protected.is_empty() && with_ancestors.map(bit_of).any(|(index, mask)| self.protected[index] & mask != 0)
    }
}

/// The index of a byte in the filter, and a bit of it.
fn bit_of(path: &str) -> (usize, u8) {
    let mut hasher = DefaultHasher::new();
    // The root's path is `/` in a transaction, and empty in a tree.
    hasher.write(path.trim_end_matches('/').as_bytes());
    let hash = hasher.finish() as usize;
    (hash / 8 % FILTER_BYTES, 1 << (hash % 8))
}

fn filler(zxid: Zxid, bytes: usize) -> Vec<u8> {
    let mut random = SplitMix64(zxid.0 as u64);
    let mut filler: Vec<u8> = (0..bytes.div_ceil(8)).flat_map(|_| random.next_u64().to_le_bytes()).collect();
    filler.truncate(bytes);
    filler
}

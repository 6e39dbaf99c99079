//! Keeps values and names that ACLs protect at the source away from the target, where every znode is open.
//!
//! A path is protected if its ACL, or that of an ancestor, denies reads to `world:anyone` at any time of the recording.
//! Applications often create a znode first and restrict it afterwards, so the ACL at the time of a write is not enough.
//!
//! Each value of a protected path becomes filler of the same length. The filler depends only on the zxid of the write.
//! So it confirms no guess of the value, as a hash would, and the final comparison still finds a lost write.
//!
//! The names below a protected path become filler too. A name must be the same in each request, so its filler is a hash
//! of its path, with a random key that no other run has.

use std::hash::{BuildHasher as _, DefaultHasher, Hasher as _, RandomState};
use std::iter;

use ringkeeper_core::proto::client::{AclList, perms};
use ringkeeper_core::proto::txn::Txn;
use ringkeeper_core::random::SplitMix64;
use ringkeeper_core::tree::{Tree, acl};
use ringkeeper_core::types::Zxid;

/// The size of the set of protected paths. The fuller it is, the more public values become filler too.
const FILTER_BYTES: usize = 16 << 20;
/// The least length of the filler for a name. With these 64 bits, even millions of siblings get different ones.
const NAME_BYTES_MIN: usize = 16;

#[derive(Default)]
pub struct Redaction {
    /// A Bloom filter with one hash function. It is empty while no path is protected.
    protected: Vec<u8>,
    name_key: RandomState,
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

    /// The path on the target. The root's is empty.
    pub fn path(&self, path: &str) -> String {
        if !path.rsplit_once('/').is_some_and(|(parent, _)| self.is_protected(parent)) {
            return path.to_owned();
        }
        let mut redacted = String::new();
        let mut hasher = self.name_key.build_hasher();
        let mut is_hidden = false;
        let mut parent_bytes = 0;
        for name in path.split('/').skip(1) {
            is_hidden |= self.contains(&path[..parent_bytes]);
            parent_bytes += 1 + name.len();
            hasher.write_u8(b'/');
            hasher.write(name.as_bytes());
            redacted.push('/');
            if is_hidden {
                let hash = format!("{:0NAME_BYTES_MIN$x}", hasher.finish());
                redacted.extend(hash.chars().cycle().take(name.len().max(NAME_BYTES_MIN)));
            } else {
                redacted.push_str(name);
            }
        }
        redacted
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
        let mut with_ancestors = iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0));
        !self.protected.is_empty() && with_ancestors.any(|path| self.contains(path))
    }

    fn contains(&self, path: &str) -> bool {
        let (index, mask) = bit_of(path);
        self.protected[index] & mask != 0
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

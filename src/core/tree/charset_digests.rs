//! The digest of the tree as Apache computes it if its default charset is not UTF-8.
//!
//! `DigestCalculator` encodes paths in that charset. The tree's own digest always uses UTF-8. This module keeps the
//! difference for each charset, which only znodes with a non-ASCII path change. A recorded digest must still equal one
//! of these sums exactly.

use crc32fast::Hasher;

use super::node::{DIGESTED_META_BYTES, NOT_SUMMED};
use crate::jute::{self, Charset};

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct CharsetDigests {
    /// Znodes with a non-ASCII path.
    znodes: usize,
    /// For each charset: its digest minus that of UTF-8, modulo 2^64.
    differences: [u64; Charset::ALL.len()],
}

/// The digest of a znode with its path in UTF-8, and the length of its data.
type Digested = (u32, usize);

impl CharsetDigests {
    #[inline(always)]
    pub fn add(&mut self, path: &str, znode: Digested) {
        if !jute::is_ascii(path.as_bytes()) {
            self.change(path, None, Some(znode));
        }
    }

    /// Whether all paths are ASCII, so that only a new znode can make a difference.
    #[inline(always)]
    pub(super) fn is_empty(&self) -> bool {
        self.znodes == 0
    }

    #[cold]
    pub(super) fn change(&mut self, path: &str, before: Option<Digested>, after: Option<Digested>) {
        if path.is_ascii() || path.starts_with(NOT_SUMMED) {
            return;
        }
        self.znodes = self.znodes + usize::from(after.is_some()) - usize::from(before.is_some());
        for charset in Charset::ALL.into_iter().filter(|charset| *charset != Charset::Utf8) {
            let of_paths = crc32fast::hash(path.as_bytes()) ^ crc32fast::hash(&charset.encode(path));
            // A CRC is linear: the effect of another prefix depends only on the length of the rest.
            let difference = |(digest, data_len): Digested| {
                let mut effect = Hasher::new_with_initial(of_paths);
                effect.combine(&Hasher::new_with_initial_len(0, (data_len + DIGESTED_META_BYTES) as u64));
                u64::from(digest ^ effect.finalize()).wrapping_sub(digest.into())
            };
            let sum = &mut self.differences[charset as usize];
            *sum = sum.wrapping_add(after.map_or(0, difference)).wrapping_sub(before.map_or(0, difference));
        }
    }

    /// The digest in this charset, if `own` is that in UTF-8.
    #[inline(always)]
    pub(super) fn convert(&self, own: u64, charset: Charset) -> u64 {
        own.wrapping_add(self.differences[charset as usize])
    }

    /// The charset in which the tree has the digest `recorded`. `None` if that belongs to another tree.
    pub fn charset_of(&self, own: u64, recorded: u64) -> Option<Charset> {
        Charset::ALL.into_iter().find(|charset| self.convert(own, *charset) == recorded)
    }

    /// Checks the digest of a snapshot. An error is a clause.
    pub fn check(&self, own: u64, recorded: u64) -> Result<Charset, String> {
        self.charset_of(own, recorded).ok_or_else(|| {
            let hint = " (some paths are not ASCII: if Apache wrote it in a charset other than UTF-8, ASCII or \
                        Latin-1, run Apache once with -Dfile.encoding=UTF-8)";
            let hint = if self.is_empty() { "" } else { hint };
            format!("the digest of the tree is {own:#x}, but the snapshot says {recorded:#x}{hint}")
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::proto::client::AclList;
    use crate::proto::txn::{CreateKind, Txn, TxnHeader};
    use crate::tree::{DataTree, Tree, digest};
    use crate::types::{SessionId, WallMs, Zxid};

    /// Sums all znodes from scratch, as `DigestCalculator` does.
    fn of_apache(tree: &Tree, charset: Charset) -> u64 {
        let mut walk = tree.walk();
        let mut sum = 0;
        while let Some((path, znode)) = walk.next() {
            let bytes = [&charset.encode(str::from_utf8(path).unwrap()), znode.data().unwrap_or_default()].concat();
            if !bytes.starts_with(NOT_SUMMED.as_bytes()) {
                sum += u64::from(digest("", Some(&bytes), &znode.meta()));
            }
        }
        sum
    }

    proptest! {
        #[test]
        fn digests_in_each_charset_are_accepted_and_continued(
            steps in prop::collection::vec((0..7, "(/zookeeper)?(/[aé日]){1,2}", 0..600usize, 0..3usize), 40),
        ) {
            let mut data_tree = DataTree::new();
            for (zxid, (kind, path, len, charset)) in (1..).zip(steps) {
                let path = path.into();
                let data = Some(vec![7; len].into());
                let txn = match kind {
                    0 => Txn::Delete { path, by_server: false },
                    1 => Txn::SetData { path, data, version: 1 },
                    2 => Txn::SetAcl { path, acl: AclList::read_only(), version: 1 },
                    3 => Txn::CloseSession { paths: None },
                    _ => {
                        let kind = CreateKind::Plain { ephemeral: kind == 4 };
                        Txn::Create { path, data, acl: AclList::OPEN, kind, with_stat: false, parent_cversion: -1 }
                    }
                };
                let header = TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(zxid), time: WallMs(1) };
                data_tree.speculate(|undone| _ = undone.apply(&header, &txn));
                data_tree.apply(&header, &txn);
                let logged = of_apache(data_tree.tree(), Charset::ALL[charset]);
                assert!(data_tree.accept_digest(logged) && !data_tree.accept_digest(logged ^ 1));
                assert_eq!(data_tree.clone().txn_digest(), logged);
                assert_eq!(data_tree.tree().digest(), of_apache(data_tree.tree(), Charset::Utf8));
            }
        }
    }
}

//! The newest version of the znodes, which the writer changes in place.

use std::fmt;
use std::sync::Arc;

use super::body::{Content, DescendantCount, OwnedBody, SharedData};
use super::index::{Id, Unindexed};
use super::node::{Digester, PartialDigest};
use super::packed::{self, Packed};
use super::rate_limit::RateLimits;
use super::store::{ROOT, Store};
use super::{CharsetDigests, Meta, Tree, path};
use crate::jute::Charset;
use crate::proto::client::AclList;
use crate::types::Zxid;

pub(super) struct Newest {
    pub(super) tree: Tree,
    /// The charset of the digests in transactions: see [`super::DataTree::accept_digest`].
    pub(super) charset: Charset,
    store: Store,
    digester: Digester,
}

/// Each change below a znode also changes its counts. Longer data than this is not copied then: see [`SharedData`].
const COPIED_BYTES_MAX: usize = 256;
/// Shorter data gets no [`PreparedBody`].
const PREPARED_BYTES_MIN: usize = 512;

/// A znode that is not in a tree yet.
pub struct NewZnode(OwnedBody);

impl NewZnode {
    pub(super) fn new(
        path: &str,
        data: Option<&[u8]>,
        acl: &AclList,
        meta: &Meta,
        digester: &mut Digester,
    ) -> NewZnode {
        let name = path::split(path).map_or("", |(_, name)| name);
        NewZnode::with_digest(name, data, acl, meta, digester.digest(path, data, meta))
    }

    #[inline(always)]
    fn with_digest(name: &str, data: Option<&[u8]>, acl: &AclList, meta: &Meta, digest: u32) -> NewZnode {
        let packed = Packed::new(meta, data.is_none());
        let content = Content {
            name: name.as_bytes(),
            acl,
            is_ttl: false,
            digest,
            below: DescendantCount::default(),
            meta: packed.as_bytes(),
            data: data.unwrap_or_default(),
            shared: None,
        };
        NewZnode(OwnedBody::new(&content))
    }

    /// The owner in its metadata.
    pub(super) fn owner(&self) -> super::Owner {
        packed::owner(self.0.body().meta())
    }
}

/// The next body of a znode, with its new data and without metadata. Any shard can make one, so that the writer need
/// not allocate and copy. It only fits the usual znode, which is persistent, has the open ACL and never had children.
pub struct PreparedBody(OwnedBody);

impl PreparedBody {
    /// `None` for short data, which the writer copies as fast as it takes a body from another core.
    #[inline]
    pub fn new(path: &str, data: Option<&[u8]>) -> Option<PreparedBody> {
        let data = data.filter(|data| data.len() >= PREPARED_BYTES_MIN)?;
        let (name, below) = (path::split(path)?.1.as_bytes(), DescendantCount::default());
        let (acl, meta) = (&AclList::OPEN, packed::NOTHING);
        Some(PreparedBody(OwnedBody::new(&Content {
            name,
            acl,
            is_ttl: false,
            digest: 0,
            below,
            meta,
            data,
            shared: None,
        })))
    }
}

impl Clone for PreparedBody {
    fn clone(&self) -> PreparedBody {
        PreparedBody(OwnedBody::new(&self.0.body().content()))
    }
}

impl fmt::Debug for PreparedBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PreparedBody({} bytes)", self.0.body().data_len())
    }
}

impl Default for Newest {
    /// No znodes. The first one must be the root.
    fn default() -> Newest {
        let (store, view) = Store::new();
        let charsets = CharsetDigests::default();
        let tree = Tree { view, zxid: Zxid::ZERO, znodes: 0, data_bytes: 0, digest: 0, charsets, rates: None };
        Newest { tree, charset: Charset::Utf8, store, digester: Digester::default() }
    }
}

impl Clone for Newest {
    /// Copies every znode.
    fn clone(&self) -> Newest {
        let mut copy = Newest { charset: self.charset, ..Newest::default() };
        let mut walk = self.tree.walk();
        while let Some((path, znode)) = walk.next() {
            let parent = path.iter().rposition(|byte| *byte == b'/').map(|slash| copy.tree.view.find(&path[..slash]));
            copy.store.add(&mut copy.tree.view, parent.flatten(), path, OwnedBody::new(&znode.body.content()));
        }
        let Tree { zxid, znodes, data_bytes, digest, charsets, .. } = self.tree;
        let rates = self.tree.rates.clone();
        copy.tree = Tree { zxid, znodes, data_bytes, digest, charsets, rates, ..copy.tree };
        copy
    }
}

impl Newest {
    /// Prepares for a transaction.
    #[inline]
    pub(super) fn begin(&mut self) {
        self.store.begin(&mut self.tree.view);
    }

    /// See [`Store::rest`].
    pub(super) fn rest(&mut self) {
        self.store.rest(&mut self.tree.view);
    }

    /// See [`Store::defer_reclamation`].
    pub(super) fn defer_reclamation(&mut self) {
        self.store.defer_reclamation();
    }

    /// Adds a znode below `parent`, which does not count it yet. The path must not exist, and no znode that was there
    /// may have been deleted.
    pub(super) fn add(&mut self, parent: Option<Id>, path: &str, znode: NewZnode) -> Id {
        self.sum_up(path, &znode);
        self.store.add(&mut self.tree.view, parent, path.as_bytes(), znode.0)
    }

    /// Like [`Newest::add`], for a new tree that gets its index later.
    pub(super) fn add_unindexed(
        &mut self,
        parent: Option<Id>,
        path: &str,
        znode: NewZnode,
        cells: &mut Unindexed,
    ) -> Id {
        self.sum_up(path, &znode);
        self.tree.charsets.add(path, (znode.0.body().digest(), znode.0.body().data_len()));
        let id = self.store.add_unindexed(&mut self.tree.view, parent, znode.0);
        if parent.is_some() {
            cells.push(self.tree.view.hash(path.as_bytes()), id);
        }
        id
    }

    /// See [`View::index`](super::store::View::index).
    pub(super) fn index(&mut self, cells: Unindexed) -> Option<Vec<u8>> {
        self.tree.view.index(cells)
    }

    fn sum_up(&mut self, path: &str, new: &NewZnode) {
        let body = new.0.body();
        self.tree.znodes += 1;
        self.tree.data_bytes += (path.len() + body.data_len()) as u64;
        self.tree.digest = self.tree.digest.wrapping_add(body.digest().into());
    }

    /// The digest of a znode that gets this data now: the `existing` one, or a new one. Also updates the digests in
    /// other charsets. `partial` must be of this path and data.
    #[inline(always)]
    pub(super) fn next_digest(
        &mut self,
        existing: Option<Id>,
        path: &str,
        data: Option<&[u8]>,
        meta: &Meta,
        partial: Option<PartialDigest>,
    ) -> u32 {
        if let Some(partial) = partial {
            debug_assert!(path.is_ascii());
            return self.digester.complete(partial, meta);
        }
        let digest = self.digester.digest(path, data, meta);
        let after = (digest, data.map_or(0, <[u8]>::len));
        match existing {
            None => self.tree.charsets.add(path, after),
            Some(_) if self.tree.charsets.is_empty() => {}
            Some(id) => {
                let body = self.tree.view.newest_body(id);
                self.tree.charsets.change(path, Some((body.digest(), body.data_len())), Some(after));
            }
        }
        digest
    }

    /// `name` is the last part of `path`.
    #[inline]
    pub(super) fn create(
        &mut self,
        parent: Id,
        (path, name): (&str, &str),
        data: Option<&[u8]>,
        acl: &AclList,
        meta: &Meta,
        digest: u32,
    ) -> Id {
        let znode = NewZnode::with_digest(name, data, acl, meta, digest);
        // A znode that was deleted a short time ago still has its cell.
        let deleted = self.store.has_deleted().then(|| self.tree.view.find(path.as_bytes()));
        let Some(deleted) = deleted.flatten() else {
            return self.add(Some(parent), path, znode);
        };
        self.sum_up(path, &znode);
        self.store.replace(&mut self.tree.view, deleted, znode.0);
        deleted
    }

    /// Removes a znode. Those below it must be removed already. The parent still counts it.
    pub(super) fn remove(&mut self, path: &str, id: Id) {
        let body = self.tree.view.newest_body(id);
        self.tree.znodes -= 1;
        self.tree.data_bytes -= (path.len() + body.data_len()) as u64;
        self.tree.digest = self.tree.digest.wrapping_sub(body.digest().into());
        if !self.tree.charsets.is_empty() {
            self.tree.charsets.change(path, Some((body.digest(), body.data_len())), None);
        }
        self.store.delete(&mut self.tree.view, path.as_bytes(), id);
    }

    /// Adds to the number of znodes below a znode and all its ancestors.
    pub(super) fn count(&mut self, id: Id, children: i32, all: i32) {
        let mut next = Some((id, children));
        while let Some((id, children)) = next {
            if !self.store.count_in_place(&mut self.tree.view, id, children, all) {
                self.share_data(id);
                self.store.count(&mut self.tree.view, id, children, all);
            }
            next = (id != ROOT).then(|| (self.tree.view.parent(id), 0));
        }
    }

    /// Moves long data to where the later bodies of a znode need no copy of it.
    fn share_data(&mut self, id: Id) {
        let body = self.tree.view.newest_body(id);
        if body.data_len() <= COPIED_BYTES_MAX || body.shared().is_some() {
            return;
        }
        let shared = SharedData::from_header_and_slice((), body.data());
        let new = OwnedBody::new(&Content { shared: Some(&shared), ..body.content() });
        self.store.replace(&mut self.tree.view, id, new);
    }

    /// Tells the number of znodes below a znode that has none yet.
    pub(super) fn tell_below(&mut self, id: Id, children: i32, all: i32) {
        self.store.count(&mut self.tree.view, id, children, all);
    }

    /// Like [`Newest::set_data`], with a body for this znode. Returns `false` if that does not fit.
    #[inline(always)]
    pub(super) fn set_prepared(&mut self, id: Id, prepared: PreparedBody, meta: &Meta, digest: u32) -> bool {
        let body = self.tree.view.newest_body(id);
        let Some(packed) = packed::shortest(meta).filter(|_| body.is_plain()) else { return false };
        let Some(new) = prepared.0.with_meta(digest, &packed) else { return false };
        self.tree.data_bytes = self.tree.data_bytes - body.data_len() as u64 + new.body().data_len() as u64;
        self.tree.digest = self.tree.digest.wrapping_sub(body.digest().into()).wrapping_add(digest.into());
        self.store.replace_inlined(&mut self.tree.view, id, new);
        true
    }

    pub(super) fn set_data(&mut self, id: Id, data: Option<&[u8]>, meta: &Meta, digest: u32) {
        let body = self.tree.view.newest_body(id);
        let data_bytes = data.map_or(0, <[u8]>::len) as u64;
        self.tree.data_bytes = self.tree.data_bytes - body.data_len() as u64 + data_bytes;
        self.tree.digest = self.tree.digest.wrapping_sub(body.digest().into()).wrapping_add(digest.into());
        let (below, packed) = (body.below(), Packed::new(meta, data.is_none()));
        let data = Some(data.unwrap_or_default());
        self.store.change(&mut self.tree.view, id, digest, packed.as_bytes(), below, data);
    }

    pub(super) fn set_meta(&mut self, path: &str, id: Id, meta: &Meta) {
        let (digest, packed) = self.sum_up_meta(path, id, meta);
        let below = self.tree.view.newest_body(id).below();
        self.store.change(&mut self.tree.view, id, digest, packed.as_bytes(), below, None);
    }

    pub(super) fn set_acl(&mut self, path: &str, id: Id, acl: &AclList, meta: &Meta) {
        let (digest, packed) = self.sum_up_meta(path, id, meta);
        let old = self.tree.view.newest_body(id).content();
        let body = OwnedBody::new(&Content { acl, digest, meta: packed.as_bytes(), ..old });
        self.store.replace(&mut self.tree.view, id, body);
    }

    /// Counts a znode with new metadata in the digest of the tree. Returns its own digest, and the packed metadata.
    #[inline(always)]
    fn sum_up_meta(&mut self, path: &str, id: Id, meta: &Meta) -> (u32, Packed) {
        let body = self.tree.view.newest_body(id);
        let before = body.digest();
        let digest = self.digester.with_meta(path, before, &packed::meta(body.meta()), meta);
        let packed = Packed::new(meta, packed::data_is_null(body.meta()));
        self.tree.digest = self.tree.digest.wrapping_sub(before.into()).wrapping_add(digest.into());
        if !self.tree.charsets.is_empty() {
            self.tree.charsets.change(path, Some((before, body.data_len())), Some((digest, body.data_len())));
        }
        (digest, packed)
    }

    /// Marks the owner of a znode as a time to live.
    pub(super) fn mark_ttl(&mut self, id: Id) {
        let body = OwnedBody::new(&Content { is_ttl: true, ..self.tree.znode(id).body.content() });
        self.store.replace(&mut self.tree.view, id, body);
    }

    /// Replaces the data of a znode, if it exists.
    pub(super) fn set_text(&mut self, path: &str, text: &str, meta: impl FnOnce(Meta) -> Meta) {
        if let Some(znode) = self.tree.get(path) {
            let (id, meta) = (znode.id, meta(znode.meta()));
            let digest = self.digester.digest(path, Some(text.as_bytes()), &meta);
            self.set_data(id, Some(text.as_bytes()), &meta, digest);
        }
    }

    /// Sets or removes the limit of rate of a subtree.
    pub(super) fn limit_rate(&mut self, path: &str, per_second: Option<u32>) {
        let none = RateLimits::default();
        if let Some(rates) = self.tree.rates.as_deref().unwrap_or(&none).with(path, per_second) {
            self.tree.rates = (!rates.is_empty()).then(|| Arc::new(rates));
        }
    }

    /// Remembers this version, for [`Newest::undo`] or [`Newest::keep`].
    pub(super) fn record(&mut self) -> Tree {
        self.store.record();
        self.tree.clone()
    }

    pub(super) fn keep(&mut self) {
        self.store.take_recorded();
    }

    /// Makes the znodes the same as in `before`, which [`Newest::record`] has returned.
    pub(super) fn undo(&mut self, before: &Tree) {
        let changed = self.store.take_recorded();
        self.revert(before, changed);
    }

    /// See [`Store::changed_since`].
    pub(super) fn changed_since(&self, before: &Tree) -> impl Iterator<Item = Id> {
        self.store.changed_since(&before.view)
    }

    /// Makes the znodes the same as in `before`, from which only the `changed` ones differ.
    pub(super) fn revert(&mut self, before: &Tree, changed: Vec<Id>) {
        self.store.undo(&mut self.tree.view, &before.view, changed);
        let Tree { zxid, znodes, data_bytes, digest, .. } = *before;
        (self.tree.zxid, self.tree.znodes, self.tree.data_bytes, self.tree.digest) = (zxid, znodes, data_bytes, digest);
        self.tree.charsets = before.charsets;
        self.tree.rates.clone_from(&before.rates);
    }
}

//! The newest version of the znodes, which the writer changes in place.

use std::sync::Arc;

use super::body::{COPIED_BYTES_MAX, Content, Counts, OwnedBody};
use super::index::{Id, PathHash, Unindexed};
use super::node::{self, ChildrenMeta, Digester, PartialDigest};
use super::packed::{self, Packed};
use super::rate_limit::RateLimits;
use super::store::{ROOT, Store};
use super::{CharsetDigests, Meta, Tree, Vacancy, path};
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

/// The totals of a version, without its znodes.
pub(super) struct Totals {
    zxid: Zxid,
    znodes: usize,
    data_bytes: u64,
    digest: u64,
    charsets: CharsetDigests,
    rates: Option<Arc<RateLimits>>,
}

/// A znode with so many children gets its whole path as its label, so that a lookup compares no ancestor above it. With
/// fewer, the memory for the path would be too much for each child.
const WHOLE_PATH_CHILDREN_MIN: u32 = if cfg!(test) { 3 } else { 8 };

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
            label: name.as_bytes(),
            acl,
            is_ttl: false,
            digest,
            counts: Counts::default(),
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
            let hash = copy.tree.view.hash(path);
            copy.store.add(&mut copy.tree.view, parent.flatten(), hash, OwnedBody::new(&znode.body.content()));
        }
        copy.set_totals(self.tree.totals());
        copy
    }
}

impl Tree {
    fn totals(&self) -> Totals {
        let Tree { zxid, znodes, data_bytes, digest, charsets, .. } = *self;
        Totals { zxid, znodes, data_bytes, digest, charsets, rates: self.rates.clone() }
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

    /// Adds a znode to a new tree, which gets its index and its counts later.
    pub(super) fn add_unindexed(
        &mut self,
        parent: Option<Id>,
        path: &str,
        znode: NewZnode,
        cells: &mut Unindexed,
    ) -> Id {
        self.add_to_totals(path, &znode);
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

    fn add_to_totals(&mut self, path: &str, new: &NewZnode) {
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

    /// `name` is the last part of `path`. The parent must [count](Newest::count_child) the child already.
    #[inline]
    pub(super) fn create(
        &mut self,
        Vacancy { parent, hash: PathHash(hash), has_cell }: Vacancy,
        (path, name): (&str, &str),
        data: Option<&[u8]>,
        acl: &AclList,
        meta: &Meta,
        digest: u32,
    ) -> Id {
        let znode = NewZnode::with_digest(name, data, acl, meta, digest);
        self.add_to_totals(path, &znode);
        let view = &mut self.tree.view;
        // A znode that was deleted a short time ago still has its cell.
        let id = if has_cell && let Some(deleted) = view.find_hashed(path.as_bytes(), hash) {
            self.store.replace(view, deleted, znode.0);
            deleted
        } else {
            self.store.add(view, Some(parent), hash, znode.0)
        };
        self.store.count_in_ancestors(view, id, 1);
        id
    }

    /// Removes a znode. Those below it must be removed already. See also [`Newest::count_child`].
    pub(super) fn remove(&mut self, path: &str, PathHash(hash): PathHash, id: Id) {
        let body = self.tree.view.newest_body(id);
        self.tree.znodes -= 1;
        self.tree.data_bytes -= (path.len() + body.data_len()) as u64;
        self.tree.digest = self.tree.digest.wrapping_sub(body.digest().into());
        if !self.tree.charsets.is_empty() {
            self.tree.charsets.change(path, Some((body.digest(), body.data_len())), None);
        }
        self.store.delete(&mut self.tree.view, id, hash);
    }

    /// Adds to the number of children of the znode at `path`, and gives it these fields.
    pub(super) fn count_child(&mut self, path: &str, id: Id, more: i32, meta: ChildrenMeta) {
        let body = self.tree.view.newest_body(id);
        let (packed, before) = Packed::with_children(body.meta(), meta);
        let digest = node::digest_with_children(path, body.digest(), before, meta);
        let children = body.children().wrapping_add_signed(more);
        let needs_path = children >= WHOLE_PATH_CHILDREN_MIN && body.label().len() < path.len() && id != ROOT;
        let needs_sharing = body.data_len() > COPIED_BYTES_MAX && body.shared().is_none();
        let counts = (needs_path || needs_sharing).then(|| Counts { children, ..body.counts() });
        self.update_meta_digest(path, (body.digest(), digest), body.data_len());
        if let Some(counts) = counts {
            self.make_parent(path, id, counts);
        }
        self.store.change(&mut self.tree.view, id, digest, packed.as_bytes(), children, None);
    }

    /// Gives a znode these counts, and the form in which the changes and lookups of its children cost least.
    #[cold]
    pub(super) fn make_parent(&mut self, path: &str, id: Id, counts: Counts) {
        let old = self.tree.view.newest_body(id).content();
        let label = if counts.children >= WHOLE_PATH_CHILDREN_MIN && id != ROOT { path.as_bytes() } else { old.label };
        let new = OwnedBody::sharing_long_data(&Content { label, counts, ..old });
        self.store.replace(&mut self.tree.view, id, new);
    }

    pub(super) fn set_data(&mut self, id: Id, data: Option<&[u8]>, meta: &Meta, digest: u32) {
        let body = self.tree.view.newest_body(id);
        let data_bytes = data.map_or(0, <[u8]>::len) as u64;
        self.tree.data_bytes = self.tree.data_bytes - body.data_len() as u64 + data_bytes;
        self.tree.digest = self.tree.digest.wrapping_sub(body.digest().into()).wrapping_add(digest.into());
        let children = body.children();
        let packed = Packed::new(meta, data.is_none());
        let data = Some(data.unwrap_or_default());
        self.store.change(&mut self.tree.view, id, digest, packed.as_bytes(), children, data);
    }

    pub(super) fn set_acl(&mut self, path: &str, id: Id, acl: &AclList, meta: &Meta) {
        let body = self.tree.view.newest_body(id);
        let digest = self.digester.with_meta(path, body.digest(), &packed::meta(body.meta()), meta);
        let packed = Packed::new(meta, packed::data_is_null(body.meta()));
        self.update_meta_digest(path, (body.digest(), digest), body.data_len());
        let old = self.tree.view.newest_body(id).content();
        let body = OwnedBody::new(&Content { acl, digest, meta: packed.as_bytes(), ..old });
        self.store.replace(&mut self.tree.view, id, body);
    }

    /// Updates the digest of the tree for a znode whose own digest changes because of new metadata.
    #[inline(always)]
    fn update_meta_digest(&mut self, path: &str, (before, after): (u32, u32), data_len: usize) {
        self.tree.digest = self.tree.digest.wrapping_sub(before.into()).wrapping_add(after.into());
        if !self.tree.charsets.is_empty() {
            self.tree.charsets.change(path, Some((before, data_len)), Some((after, data_len)));
        }
    }

    /// Marks the owner of a znode as a time to live.
    pub(super) fn mark_ttl(&mut self, id: Id) {
        let body = OwnedBody::new(&Content { is_ttl: true, ..self.tree.znode(id).body.content() });
        self.store.replace(&mut self.tree.view, id, body);
    }

    /// Replaces the data of a znode, if it exists.
    pub(super) fn set_text(&mut self, path: &str, text: &str, meta: impl FnOnce(Meta) -> Meta) {
        if let Some(znode) = self.tree.get(path) {
            let id = znode.id;
            let meta = meta(znode.meta());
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

    /// Opens the undo log, for [`Newest::undo`] or [`Newest::keep`].
    pub(super) fn record(&mut self) -> Totals {
        self.store.record();
        self.tree.totals()
    }

    pub(super) fn keep(&mut self) {
        self.store.keep(&mut self.tree.view);
    }

    /// Undoes all changes since [`Newest::record`] has returned `before`.
    pub(super) fn undo(&mut self, before: Totals) {
        self.store.undo(&mut self.tree.view);
        self.set_totals(before);
    }

    /// See [`Store::changed_since`].
    pub(super) fn changed_since(&self, before: &Tree) -> impl Iterator<Item = Id> {
        self.store.changed_since(&before.view)
    }

    /// See [`Store::all_changed_since`].
    pub(super) fn all_changed_since(&self, before: &Tree) -> Vec<Id> {
        self.store.all_changed_since(&self.tree.view, &before.view)
    }

    /// Makes the znodes the same as in `before`, from which only the `changed` ones differ. Each may occur once.
    pub(super) fn revert(&mut self, before: &Tree, changed: impl IntoIterator<Item = Id>) {
        self.store.revert(&mut self.tree.view, &before.view, changed.into_iter());
        self.set_totals(before.totals());
    }

    fn set_totals(&mut self, Totals { zxid, znodes, data_bytes, digest, charsets, rates }: Totals) {
        let tree = &mut self.tree;
        tree.zxid = zxid;
        tree.znodes = znodes;
        tree.data_bytes = data_bytes;
        tree.digest = digest;
        tree.charsets = charsets;
        tree.rates = rates;
    }
}

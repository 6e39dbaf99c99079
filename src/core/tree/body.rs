//! The content of a znode in one version, in a single allocation.
//!
//! `tree/store.rs` says which versions see which body, and who may change or free one.

#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::marker::PhantomData;
use std::ptr::{NonNull, null_mut};
use std::sync::atomic::AtomicPtr;

use super::descendants::Descendants;
use super::{packed, path};
use crate::proto::client::AclList;

/// The beginning of a body. The other parts follow at once, from [`HEAD_BYTES`] on: see [`Body`].
#[repr(C)]
pub(super) struct Head {
    older: AtomicPtr<Head>,
    /// The version, above [`FLAG_BITS`] flags.
    version: u64,
    /// This znode's part of the tree's digest, or 0 if it does not count. A deleted one has the hash of its path here.
    digest: u32,
    data_len: u32,
    label_len: u32,
    /// Only with [`PARENT`]. Otherwise these bytes belong to the next part.
    children: u32,
}

/// The size of [`Head`] without its last field.
const HEAD_BYTES: usize = 28;
const FLAG_BITS: u32 = 5;
/// The znode is deleted.
const DELETED: u64 = 1;
/// The znode has or had children, so it has [`Counts`].
const PARENT: u64 = 1 << 1;
/// An [`AclList`] follows. Without it, the list is the open one.
const ACL: u64 = 1 << 2;
/// The owner is a time to live.
const TTL: u64 = 1 << 3;
/// The data is not in the body: a [`SharedData`] follows, behind the ACL.
const SHARED: u64 = 1 << 4;
/// The place of the optional parts, which need the alignment of a pointer.
const OPTIONAL_AT: usize = size_of::<Head>();
static OPEN: AclList = AclList::OPEN;

/// Data that several bodies of a znode have, so that a change of the metadata does not copy it.
pub(super) type SharedData = triomphe::ThinArc<(), u8>;
/// Longer data becomes [`SharedData`] when a child is created or deleted, and when a change is undone.
pub(super) const COPIED_BYTES_MAX: usize = 256;

/// How many znodes are below a znode.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Counts {
    pub(super) children: u32,
    /// At any depth, in the newest version that shows the body: see `tree/descendants.rs`.
    pub(super) descendants: u32,
}

/// The content of a znode in one version:
///
/// ```text
/// Head   Descendants (of a parent)   AclList (if it is not the open one)   SharedData (in place of the data)
/// label   metadata   data
/// ```
///
/// The *label* is the znode's name, or its whole path. Only a path begins with a slash.
#[derive(Clone, Copy)]
pub(super) struct Body<'a> {
    head: NonNull<Head>,
    lives: PhantomData<&'a Head>,
}

/// What a new body contains.
#[derive(Clone, Copy)]
pub(super) struct Content<'a> {
    pub(super) label: &'a [u8],
    pub(super) acl: &'a AclList,
    pub(super) is_ttl: bool,
    pub(super) digest: u32,
    pub(super) counts: Counts,
    /// See `tree/packed.rs`.
    pub(super) meta: &'a [u8],
    /// The data, if it is not shared.
    pub(super) data: &'a [u8],
    pub(super) shared: Option<&'a SharedData>,
}

/// The place of the ACL.
const fn acl_at(flags: u64) -> usize {
    OPTIONAL_AT + if flags & PARENT != 0 { size_of::<Descendants>() } else { 0 }
}

/// The place of the shared data.
const fn shared_at(flags: u64) -> usize {
    acl_at(flags) + if flags & ACL != 0 { size_of::<AclList>() } else { 0 }
}

/// The end of the head and the optional parts, where the label begins, by flags.
const LABELS_AT: [u8; 1 << FLAG_BITS] = {
    let mut labels_at = [0; 1 << FLAG_BITS];
    let mut flags = 0;
    while flags < 1 << FLAG_BITS {
        labels_at[flags as usize] = match flags & (PARENT | ACL | SHARED) {
            0 => HEAD_BYTES,
            _ => shared_at(flags) + if flags & SHARED != 0 { size_of::<SharedData>() } else { 0 },
        } as u8;
        flags += 1;
    }
    labels_at
};

#[inline]
fn label_at(stamp: u64) -> usize {
    LABELS_AT[(stamp % (1 << FLAG_BITS)) as usize].into()
}

impl<'a> Body<'a> {
    #[inline]
    // SAFETY: the caller has the pointer from the tree or from an `OwnedBody`, and nobody frees the body during `'a`.
    pub(super) unsafe fn at(head: NonNull<Head>) -> Body<'a> {
        Body { head, lives: PhantomData }
    }

    #[inline]
    pub(super) fn head(self) -> *mut Head {
        self.head.as_ptr()
    }

    /// The version and the flags.
    #[inline]
    fn stamp(self) -> u64 {
        // SAFETY: the head of a body that somebody can reach is there, and its version does not change.
        unsafe { (*self.head.as_ptr()).version }
    }

    #[inline]
    pub(super) fn version(self) -> u64 {
        self.stamp() >> FLAG_BITS
    }

    #[inline]
    pub(super) fn is_deleted(self) -> bool {
        self.stamp() & DELETED != 0
    }

    /// The pointer to the next older body. It leads to freed memory if no pinned version is older than this body.
    #[inline]
    pub(super) fn older(self) -> &'a AtomicPtr<Head> {
        // SAFETY: as in `stamp`. The pointer is atomic.
        unsafe { &(*self.head.as_ptr()).older }
    }

    #[inline]
    fn bytes(self, at: usize, len: usize) -> &'a [u8] {
        // SAFETY: the callers ask for parts of this allocation, which was filled completely, and which nobody frees or
        // changes during `'a`.
        unsafe { std::slice::from_raw_parts(self.head.as_ptr().cast::<u8>().add(at), len) }
    }

    #[inline]
    pub(super) fn label(self) -> &'a [u8] {
        // SAFETY: as in `stamp`.
        let len = unsafe { (*self.head.as_ptr()).label_len };
        self.bytes(label_at(self.stamp()), len as usize)
    }

    #[inline]
    pub(super) fn name(self) -> &'a [u8] {
        match self.label() {
            whole @ [b'/', ..] => &whole[path::last_slash(whole).map_or(0, |slash| slash + 1)..],
            name => name,
        }
    }

    #[inline]
    fn meta_at(self) -> usize {
        // SAFETY: as in `stamp`.
        label_at(self.stamp()) + unsafe { (*self.head.as_ptr()).label_len } as usize
    }

    /// The packed metadata.
    #[inline]
    pub(super) fn meta(self) -> &'a [u8] {
        let at = self.meta_at();
        self.bytes(at, packed::length(self.bytes(at, 1)[0]))
    }

    /// The length of its memory.
    #[inline]
    pub(super) fn size(self) -> usize {
        self.meta_at() + self.meta().len() + if self.shared().is_none() { self.data_len() } else { 0 }
    }

    #[inline]
    pub(super) fn data_len(self) -> usize {
        // SAFETY: as in `stamp`.
        unsafe { (*self.head.as_ptr()).data_len as usize }
    }

    #[inline]
    pub(super) fn data(self) -> &'a [u8] {
        if let Some(shared) = self.shared() {
            return &shared.slice;
        }
        self.bytes(self.meta_at() + self.meta().len(), self.data_len())
    }

    #[inline]
    pub(super) fn shared(self) -> Option<&'a SharedData> {
        if self.stamp() & SHARED == 0 {
            return None;
        }
        // SAFETY: with this flag, a pointer to shared data is there.
        Some(unsafe { self.head.cast::<u8>().add(shared_at(self.stamp())).cast::<SharedData>().as_ref() })
    }

    #[inline]
    pub(super) fn acl(self) -> &'a AclList {
        if self.stamp() & ACL == 0 {
            return &OPEN;
        }
        // SAFETY: with this flag, a list is there.
        unsafe { self.head.cast::<u8>().add(acl_at(self.stamp())).cast::<AclList>().as_ref() }
    }

    #[inline]
    pub(super) fn children(self) -> u32 {
        // SAFETY: with this flag, the field is there.
        if self.stamp() & PARENT == 0 { 0 } else { unsafe { (*self.head.as_ptr()).children } }
    }

    /// `None` means that there are none.
    #[inline]
    pub(super) fn descendants(self) -> Option<&'a Descendants> {
        // SAFETY: with this flag, the number is there. It is atomic.
        (self.stamp() & PARENT != 0).then(|| unsafe { self.head.cast::<u8>().add(OPTIONAL_AT).cast().as_ref() })
    }

    #[inline]
    pub(super) fn counts(self) -> Counts {
        Counts { children: self.children(), descendants: self.descendants().map_or(0, Descendants::last) }
    }

    #[inline]
    pub(super) fn digest(self) -> u32 {
        // SAFETY: the head is there. Only the owner changes the digest, and then nobody has this body.
        unsafe { (*self.head.as_ptr()).digest }
    }

    /// The hash of a deleted znode's path, with which it leaves the index.
    #[inline]
    pub(super) fn hash_of_deleted(self) -> u32 {
        self.digest()
    }

    #[inline]
    pub(super) fn is_ttl(self) -> bool {
        self.stamp() & TTL != 0
    }

    /// Whether [`Body::overwrite`] is possible.
    #[inline]
    pub(super) fn fits(self, meta: &[u8], children: u32, data: Option<&[u8]>) -> bool {
        let data_fits = |data: &[u8]| data.len() == self.data_len() && self.shared().is_none();
        let meta_fits = self.meta().len() == meta.len() && packed::is_whole(meta);
        (self.stamp() & PARENT != 0 || children == 0) && meta_fits && data.is_none_or(data_fits)
    }

    /// Replaces everything but label, ACL and descendants. `data` stays if it is `None`.
    #[inline(always)]
    // SAFETY: the caller has checked `fits`. Meanwhile, nobody else reads more of this body than version, label and
    // pointer.
    pub(super) unsafe fn overwrite(self, digest: u32, meta: &[u8], children: u32, data: Option<&[u8]>) {
        let meta_at = self.meta_at();
        // SAFETY: as above, so all writes are within the body, whose parts have these lengths.
        unsafe {
            (&raw mut (*self.head()).digest).write(digest);
            if self.stamp() & PARENT != 0 {
                (&raw mut (*self.head()).children).write(children);
            }
            let bytes = self.head().cast::<u8>();
            bytes.add(meta_at).copy_from_nonoverlapping(meta.as_ptr(), meta.len());
            if let Some(data) = data {
                bytes.add(meta_at + meta.len()).copy_from_nonoverlapping(data.as_ptr(), data.len());
            }
        }
    }

    #[inline(always)]
    pub(super) fn content(self) -> Content<'a> {
        Content {
            label: self.label(),
            acl: self.acl(),
            is_ttl: self.is_ttl(),
            digest: self.digest(),
            counts: self.counts(),
            meta: self.meta(),
            data: self.data(),
            shared: self.shared(),
        }
    }
}

/// A body that is in no cell, or no longer. Dropping it frees it.
pub(super) struct OwnedBody(NonNull<Head>);

// SAFETY: the only pointer to memory that any thread may free. Its ACL is a shared pointer between threads.
unsafe impl Send for OwnedBody {}
// SAFETY: a shared reference only reads the body.
unsafe impl Sync for OwnedBody {}

#[cfg(test)]
thread_local! {
    /// Bytes of all bodies that this thread has made and not freed.
    pub(super) static BODY_BYTES: std::cell::Cell<isize> = const { std::cell::Cell::new(0) };
}

impl OwnedBody {
    #[inline(always)]
    pub(super) fn new(content: &Content<'_>) -> OwnedBody {
        OwnedBody::with(content, if content.counts == Counts::default() { 0 } else { PARENT })
    }

    /// Like [`OwnedBody::new`], but later copies of this body do not copy long data.
    pub(super) fn sharing_long_data(content: &Content<'_>) -> OwnedBody {
        let is_long = content.data.len() > COPIED_BYTES_MAX && content.shared.is_none();
        let moved = is_long.then(|| SharedData::from_header_and_slice((), content.data));
        OwnedBody::new(&Content { shared: moved.as_ref().or(content.shared), ..*content })
    }

    /// For a znode that is deleted. `hash` is that of its path.
    pub(super) fn deleted(name: &[u8], hash: u32) -> OwnedBody {
        let label = name;
        let acl = &OPEN;
        let counts = Counts::default();
        let meta = packed::NOTHING;
        let data = &[][..];
        OwnedBody::with(&Content { label, acl, is_ttl: false, digest: hash, counts, meta, data, shared: None }, DELETED)
    }

    // SAFETY: nobody else owns this body or will read it after the drop.
    pub(super) unsafe fn from_tree(head: NonNull<Head>) -> OwnedBody {
        OwnedBody(head)
    }

    #[inline(always)]
    fn with(content: &Content<'_>, flags: u64) -> OwnedBody {
        let Content { label, acl, is_ttl, digest, counts, meta, data, shared } = *content;
        assert!(packed::is_whole(meta), "readers and `drop` take the length of the metadata from its first byte");
        let flags = flags | if is_ttl { TTL } else { 0 } | if acl.is_open() { 0 } else { ACL };
        let (flags, data, data_len) = match shared {
            Some(shared) => (flags | SHARED, &[][..], shared.slice.len()),
            None => (flags, data, data.len()),
        };
        let start = label_at(flags);
        let layout = OwnedBody::layout(start + label.len() + meta.len() + data.len());
        #[cfg(test)]
        BODY_BYTES.set(BODY_BYTES.get() + layout.size() as isize);
        // SAFETY: the layout has a size, because a head is there.
        let memory = unsafe { alloc(layout) };
        let Some(head) = NonNull::new(memory.cast::<Head>()) else { handle_alloc_error(layout) };
        let length = |bytes: usize| u32::try_from(bytes).expect("a packet is shorter");
        let label_len = length(label.len());
        let data_len = length(data_len);
        // SAFETY: every write is within the allocation of `layout`, which adds up the same parts, and nobody else has
        // it. The fields of the head and the pointers are aligned, because the allocation is.
        unsafe {
            let head = head.as_ptr();
            (&raw mut (*head).older).write(AtomicPtr::new(null_mut()));
            (&raw mut (*head).version).write(flags);
            (&raw mut (*head).digest).write(digest);
            (&raw mut (*head).data_len).write(data_len);
            (&raw mut (*head).label_len).write(label_len);
            if flags & ACL != 0 {
                memory.add(acl_at(flags)).cast::<AclList>().write(acl.clone());
            }
            if let Some(shared) = shared {
                memory.add(shared_at(flags)).cast::<SharedData>().write(shared.clone());
            }
            if flags & PARENT != 0 {
                (&raw mut (*head).children).write(counts.children);
                memory.add(OPTIONAL_AT).cast::<Descendants>().write(Descendants::new(counts.descendants));
            }
            let mut at = memory.add(start);
            for part in [label, meta] {
                at.copy_from_nonoverlapping(part.as_ptr(), part.len());
                at = at.add(part.len());
            }
            // Most parents have no data.
            if !data.is_empty() {
                at.copy_from_nonoverlapping(data.as_ptr(), data.len());
            }
        }
        OwnedBody(head)
    }

    #[inline]
    fn layout(bytes: usize) -> Layout {
        Layout::from_size_align(bytes, align_of::<Head>()).expect("a znode is shorter than the address space")
    }

    #[inline]
    pub(super) fn body(&self) -> Body<'_> {
        Body { head: self.0, lives: PhantomData }
    }

    /// Puts the body into a version, before an older body.
    #[inline]
    pub(super) fn into_version(self, version: u64, older: *mut Head) -> *mut Head {
        let head = self.0.as_ptr();
        std::mem::forget(self);
        // SAFETY: nobody else has this body yet.
        unsafe {
            (*head).version |= version << FLAG_BITS;
            *(*head).older.get_mut() = older;
        }
        head
    }
}

impl Drop for OwnedBody {
    #[inline]
    fn drop(&mut self) {
        let body = self.body();
        let layout = OwnedBody::layout(body.size());
        #[cfg(test)]
        BODY_BYTES.set(BODY_BYTES.get() - layout.size() as isize);
        // SAFETY: ACL and shared data were written with these flags, and are dropped once. The allocation has this
        // layout, and the owner of an `OwnedBody` is the last one who knows it.
        unsafe {
            if body.stamp() & ACL != 0 {
                self.0.cast::<u8>().add(acl_at(body.stamp())).cast::<AclList>().drop_in_place();
            }
            if body.stamp() & SHARED != 0 {
                self.0.cast::<u8>().add(shared_at(body.stamp())).cast::<SharedData>().drop_in_place();
            }
            dealloc(self.0.as_ptr().cast(), layout);
        }
    }
}

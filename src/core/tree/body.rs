//! The content of a znode in one version, in a single allocation.
//!
//! `tree/store.rs` says which versions see which body, and who may change or free one.

#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::marker::PhantomData;
use std::ptr::{NonNull, null_mut};
use std::sync::atomic::AtomicPtr;

use super::packed;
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
    name_len: u32,
}

/// Less than the size of [`Head`], which ends with padding.
const HEAD_BYTES: usize = 28;
const FLAG_BITS: u32 = 5;
/// The znode is deleted.
const DELETED: u64 = 1;
/// The znode has or had children, so [`DescendantCount`] follows.
const PARENT: u64 = 1 << 1;
/// An [`AclList`] follows, in front of everything else. Without it, the list is the open one.
const ACL: u64 = 1 << 2;
/// The owner is a time to live.
const TTL: u64 = 1 << 3;
/// The data is not in the body: a [`SharedData`] follows, behind the ACL.
const SHARED: u64 = 1 << 4;
/// The place of ACL and shared data, which need the alignment of a pointer.
const POINTERS_AT: usize = 32;
static OPEN: AclList = AclList::OPEN;

/// Data that several bodies of a znode have, so that a change of the metadata does not copy it.
pub(super) type SharedData = triomphe::ThinArc<(), u8>;

/// How many znodes are below a znode.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C)]
pub(super) struct DescendantCount {
    pub(super) children: u32,
    /// At any depth.
    pub(super) all: u32,
}

impl DescendantCount {
    #[inline]
    pub(super) fn plus(self, children: i32, all: i32) -> DescendantCount {
        DescendantCount {
            children: self.children.wrapping_add_signed(children),
            all: self.all.wrapping_add_signed(all),
        }
    }
}

/// The content of a znode in one version:
///
/// ```text
/// Head   AclList (if it is not the open one)   SharedData (in place of the data)   Below (of a parent)
/// name   metadata   data
/// ```
#[derive(Clone, Copy)]
pub(super) struct Body<'a> {
    head: NonNull<Head>,
    lives: PhantomData<&'a Head>,
}

/// What a new body contains.
#[derive(Clone, Copy)]
pub(super) struct Content<'a> {
    pub(super) name: &'a [u8],
    pub(super) acl: &'a AclList,
    pub(super) is_ttl: bool,
    pub(super) digest: u32,
    pub(super) below: DescendantCount,
    /// See `tree/packed.rs`.
    pub(super) meta: &'a [u8],
    /// The data, if it is not shared.
    pub(super) data: &'a [u8],
    pub(super) shared: Option<&'a SharedData>,
}

/// The place of the shared data.
const fn shared_at(flags: u64) -> usize {
    POINTERS_AT + if flags & ACL != 0 { size_of::<AclList>() } else { 0 }
}

/// The end of the head and the optional parts, where the name begins, by flags.
const NAMES_AT: [u8; 1 << FLAG_BITS] = {
    let mut names_at = [0; 1 << FLAG_BITS];
    let mut flags = 0;
    while flags < 1 << FLAG_BITS {
        let pointers_end = match flags & (ACL | SHARED) {
            0 => HEAD_BYTES,
            ACL => shared_at(flags),
            _ => shared_at(flags) + size_of::<SharedData>(),
        };
        names_at[flags as usize] =
            (pointers_end + if flags & PARENT != 0 { size_of::<DescendantCount>() } else { 0 }) as u8;
        flags += 1;
    }
    names_at
};

#[inline]
fn name_at(stamp: u64) -> usize {
    NAMES_AT[(stamp % (1 << FLAG_BITS)) as usize].into()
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
    pub(super) fn name(self) -> &'a [u8] {
        // SAFETY: as in `stamp`.
        let len = unsafe { (*self.head.as_ptr()).name_len };
        self.bytes(name_at(self.stamp()), len as usize)
    }

    #[inline]
    fn meta_at(self) -> usize {
        // SAFETY: as in `stamp`.
        name_at(self.stamp()) + unsafe { (*self.head.as_ptr()).name_len } as usize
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
        unsafe { self.head.cast::<u8>().add(POINTERS_AT).cast::<AclList>().as_ref() }
    }

    #[inline]
    pub(super) fn below(self) -> DescendantCount {
        if self.stamp() & PARENT == 0 {
            return DescendantCount::default();
        }
        let at = name_at(self.stamp()) - size_of::<DescendantCount>();
        // SAFETY: with this flag, the counts are there, at a multiple of 4 bytes.
        unsafe { self.head.cast::<u8>().add(at).cast::<DescendantCount>().read() }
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

    /// Whether it has none of the optional parts.
    #[inline]
    pub(super) fn is_plain(self) -> bool {
        self.stamp().is_multiple_of(1 << FLAG_BITS)
    }

    /// Whether [`Body::overwrite`] is possible.
    #[inline]
    pub(super) fn fits(self, meta: &[u8], below: DescendantCount, data: Option<&[u8]>) -> bool {
        let data_fits = |data: &[u8]| data.len() == self.data_len() && self.shared().is_none();
        let meta_fits = self.meta().len() == meta.len() && packed::is_whole(meta);
        self.has_place_for(below) && meta_fits && data.is_none_or(data_fits)
    }

    /// Whether [`Body::count`] is possible.
    #[inline]
    pub(super) fn has_place_for(self, below: DescendantCount) -> bool {
        self.stamp() & PARENT != 0 || below == DescendantCount::default()
    }

    /// Replaces everything but the name and the ACL. `data` stays if it is `None`.
    #[inline(always)]
    // SAFETY: the caller has asked `fits`. Meanwhile, nobody else reads more of this body than version, name and
    // pointer.
    pub(super) unsafe fn overwrite(self, digest: u32, meta: &[u8], below: DescendantCount, data: Option<&[u8]>) {
        let meta_at = self.meta_at();
        // SAFETY: as above, so all writes are within the body, whose parts have these lengths.
        unsafe {
            (&raw mut (*self.head()).digest).write(digest);
            self.count(below);
            let bytes = self.head().cast::<u8>();
            bytes.add(meta_at).copy_from_nonoverlapping(meta.as_ptr(), meta.len());
            if let Some(data) = data {
                bytes.add(meta_at + meta.len()).copy_from_nonoverlapping(data.as_ptr(), data.len());
            }
        }
    }

    /// Replaces the number of znodes below this one.
    #[inline]
    // SAFETY: the caller has asked `has_place_for`. The rest is as for `overwrite`.
    pub(super) unsafe fn count(self, below: DescendantCount) {
        if self.stamp() & PARENT != 0 {
            let at = name_at(self.stamp()) - size_of::<DescendantCount>();
            // SAFETY: with this flag, the counts are there, at a multiple of 4 bytes.
            unsafe { self.head().cast::<u8>().add(at).cast::<DescendantCount>().write(below) };
        }
    }

    #[inline(always)]
    pub(super) fn content(self) -> Content<'a> {
        Content {
            name: self.name(),
            acl: self.acl(),
            is_ttl: self.is_ttl(),
            digest: self.digest(),
            below: self.below(),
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
        OwnedBody::with(content, if content.below == DescendantCount::default() { 0 } else { PARENT })
    }

    /// With a place for the number of znodes below, also if there are none now.
    pub(super) fn of_parent(content: &Content<'_>) -> OwnedBody {
        OwnedBody::with(content, PARENT)
    }

    /// For a znode that is deleted. `hash` is that of its path.
    pub(super) fn deleted(name: &[u8], hash: u32) -> OwnedBody {
        let (acl, below, meta, data) = (&OPEN, DescendantCount::default(), packed::NOTHING, &[][..]);
        OwnedBody::with(&Content { name, acl, is_ttl: false, digest: hash, below, meta, data, shared: None }, DELETED)
    }

    // SAFETY: nobody else owns this body or will read it after the drop.
    pub(super) unsafe fn from_tree(head: NonNull<Head>) -> OwnedBody {
        OwnedBody(head)
    }

    #[inline(always)]
    fn with(content: &Content<'_>, flags: u64) -> OwnedBody {
        let Content { name, acl, is_ttl, digest, below, meta, data, shared } = *content;
        assert!(packed::is_whole(meta), "readers and `drop` take the length of the metadata from its first byte");
        let flags = flags | if is_ttl { TTL } else { 0 } | if acl.is_open() { 0 } else { ACL };
        let (flags, data, data_len) = match shared {
            Some(shared) => (flags | SHARED, &[][..], shared.slice.len()),
            None => (flags, data, data.len()),
        };
        let start = name_at(flags);
        let layout = OwnedBody::layout(start + name.len() + meta.len() + data.len());
        #[cfg(test)]
        BODY_BYTES.set(BODY_BYTES.get() + layout.size() as isize);
        // SAFETY: the layout has a size, because a head is there.
        let memory = unsafe { alloc(layout) };
        let Some(head) = NonNull::new(memory.cast::<Head>()) else { handle_alloc_error(layout) };
        let length = |bytes: usize| u32::try_from(bytes).expect("a packet is shorter");
        let (name_len, data_len) = (length(name.len()), length(data_len));
        // SAFETY: every write is within the allocation of `layout`, which adds up the same parts, and nobody else has
        // it. The fields of the head and the pointers are aligned, because the allocation is.
        unsafe {
            let head = head.as_ptr();
            (&raw mut (*head).older).write(AtomicPtr::new(null_mut()));
            (&raw mut (*head).version).write(flags);
            (&raw mut (*head).digest).write(digest);
            (&raw mut (*head).data_len).write(data_len);
            (&raw mut (*head).name_len).write(name_len);
            if flags & ACL != 0 {
                memory.add(POINTERS_AT).cast::<AclList>().write(acl.clone());
            }
            if let Some(shared) = shared {
                memory.add(shared_at(flags)).cast::<SharedData>().write(shared.clone());
            }
            if flags & PARENT != 0 {
                memory.add(start - size_of::<DescendantCount>()).cast::<DescendantCount>().write(below);
            }
            let mut at = memory.add(start);
            for part in [name, meta, data] {
                at.copy_from_nonoverlapping(part.as_ptr(), part.len());
                at = at.add(part.len());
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

    /// Replaces digest and metadata. `None` if the body has optional parts, or metadata of another length.
    #[inline(always)]
    pub(super) fn with_meta(self, digest: u32, meta: &[u8]) -> Option<OwnedBody> {
        let (body, below) = (self.body(), DescendantCount::default());
        if !body.is_plain() || !body.fits(meta, below, None) {
            return None;
        }
        // SAFETY: it fits, and nobody else has this body.
        unsafe { body.overwrite(digest, meta, below, None) };
        Some(self)
    }

    /// Puts the body into a version, before an older body.
    #[inline]
    pub(super) fn date(self, version: u64, older: *mut Head) -> *mut Head {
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
                self.0.cast::<u8>().add(POINTERS_AT).cast::<AclList>().drop_in_place();
            }
            if body.stamp() & SHARED != 0 {
                self.0.cast::<u8>().add(shared_at(body.stamp())).cast::<SharedData>().drop_in_place();
            }
            dealloc(self.0.as_ptr().cast(), layout);
        }
    }
}

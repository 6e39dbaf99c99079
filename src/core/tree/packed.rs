//! A compact encoding of a znode's metadata. Groups of fields that have their usual values take no space.
//!
//! ```text
//! bytes   fields                             there if
//! 33      form, czxid, ctime,                always. The form says which groups follow, and whether the data is null
//!         version, mzxid, mtime
//! 12      cversion, pzxid                    the znode has had children
//!  8      owner                              it has one
//!  8      aversion, the tops of both times   the ACL was changed, or a time is not between 1970 and the year 10889
//! ```
//!
//! Most znodes need 33 bytes, compared with 60 in a snapshot. Varints would save a few more, but every write packs and
//! unpacks these, and that would take four times as long.
//!
//! A new znode has the fields of a change too, so that its first change does not make it larger. The allocator keeps
//! memory by size class: after scattered changes, the few unchanged znodes would hold on to all memory of the smaller
//! size.

use zerocopy::little_endian::{I16, I32, I64, U16, U32};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use super::node::{ChildrenMeta, Meta, Owner};
use crate::types::{WallMs, Zxid};

const CHILDREN: u8 = 1;
const OWNED: u8 = 1 << 1;
const RARE: u8 = 1 << 2;
const NULL_DATA: u8 = 1 << 3;

/// The length of packed metadata, by its groups.
const LENGTHS: [u8; NULL_DATA as usize] = {
    let mut lengths = [0; NULL_DATA as usize];
    let mut form = 0;
    while form < NULL_DATA {
        lengths[form as usize] = (size_of::<CommonMeta>()
            + if form & CHILDREN != 0 { size_of::<Children>() } else { 0 }
            + if form & OWNED != 0 { size_of::<I64>() } else { 0 }
            + if form & RARE != 0 { size_of::<RareMeta>() } else { 0 }) as u8;
        form += 1;
    }
    lengths
};
const PACKED_MAX: usize = LENGTHS[LENGTHS.len() - 1] as usize;

/// The metadata of a znode that is deleted.
pub(super) const NOTHING: &[u8] = &[0; size_of::<CommonMeta>()];

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable)]
#[repr(C)]
struct CommonMeta {
    form: u8,
    czxid: I64,
    ctime: Time,
    version: I32,
    mzxid: I64,
    mtime: Time,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable)]
#[repr(C)]
struct Children {
    cversion: I32,
    pzxid: I64,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable)]
#[repr(C)]
struct RareMeta {
    aversion: I32,
    ctime_top: I16,
    mtime_top: I16,
}

/// A time without its top 16 bits.
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable)]
#[repr(C)]
struct Time(U32, U16);

const TIME_BITS: u32 = 48;

impl Time {
    fn new(time: WallMs) -> Time {
        Time((time.0 as u32).into(), ((time.0 >> 32) as u16).into())
    }

    fn get(&self) -> WallMs {
        WallMs(i64::from(self.0.get()) | i64::from(self.1.get()) << 32)
    }
}

impl CommonMeta {
    #[inline(always)]
    fn of(meta: &Meta) -> CommonMeta {
        CommonMeta {
            form: 0,
            czxid: meta.czxid.0.into(),
            ctime: Time::new(meta.ctime),
            version: meta.version.into(),
            mzxid: meta.mzxid.0.into(),
            mtime: Time::new(meta.mtime),
        }
    }
}

#[inline(always)]
fn has_had_children(meta: &Meta) -> bool {
    (meta.cversion, meta.pzxid) != (0, meta.czxid)
}

#[inline(always)]
fn is_rare(meta: &Meta) -> bool {
    meta.aversion != 0 || (meta.ctime.0 | meta.mtime.0) >> TIME_BITS != 0
}

/// Packed metadata.
pub(super) struct Packed {
    bytes: [u8; PACKED_MAX],
    len: usize,
}

impl Packed {
    #[inline(always)]
    pub(super) fn new(meta: &Meta, data_is_null: bool) -> Packed {
        let Meta { pzxid, ctime, mtime, owner, cversion, aversion, .. } = *meta;
        let mut packed = Packed { bytes: [0; PACKED_MAX], len: 0 };
        packed.put(if data_is_null { NULL_DATA } else { 0 }, CommonMeta::of(meta));
        if has_had_children(meta) {
            packed.put(CHILDREN, Children { cversion: cversion.into(), pzxid: pzxid.0.into() });
        }
        if owner != Owner::NONE {
            packed.put(OWNED, I64::new(owner.0));
        }
        if is_rare(meta) {
            let top = |time: WallMs| I16::new((time.0 >> TIME_BITS) as i16);
            packed.put(RARE, RareMeta { aversion: aversion.into(), ctime_top: top(ctime), mtime_top: top(mtime) });
        }
        packed
    }

    #[inline(always)]
    pub(super) fn copy_of(packed: &[u8]) -> Packed {
        let mut copy = Packed { bytes: [0; PACKED_MAX], len: packed.len() };
        // Two overlapping copies of a fixed length need no call of `memcpy`.
        const HALF: usize = 32;
        const { assert!(size_of::<CommonMeta>() >= HALF && PACKED_MAX <= 2 * HALF) };
        for at in [0, packed.len() - HALF] {
            copy.bytes[at..][..HALF].copy_from_slice(&packed[at..][..HALF]);
        }
        copy
    }

    /// `packed` after a change of the children. Also returns the fields before.
    #[inline(always)]
    pub(super) fn with_children(packed: &[u8], new: ChildrenMeta) -> (Packed, ChildrenMeta) {
        if packed[0] & CHILDREN == 0 {
            let old = meta(packed);
            let changed = Meta { cversion: new.cversion, pzxid: new.pzxid, ..old };
            return (Packed::new(&changed, data_is_null(packed)), old.children());
        }
        let mut copy = Packed::copy_of(packed);
        let group = Children { cversion: new.cversion.into(), pzxid: new.pzxid.0.into() };
        copy.bytes[size_of::<CommonMeta>()..][..size_of::<Children>()].copy_from_slice(group.as_bytes());
        (copy, children(packed))
    }

    #[inline]
    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    #[inline(always)]
    fn put<Group: IntoBytes + Immutable>(&mut self, flag: u8, group: Group) {
        self.bytes[self.len..][..size_of::<Group>()].copy_from_slice(group.as_bytes());
        self.len += size_of::<Group>();
        self.bytes[0] |= flag;
    }
}

/// The length of packed metadata that begins with this byte.
#[inline]
pub(super) fn length(form: u8) -> usize {
    LENGTHS[usize::from(form % NULL_DATA)].into()
}

/// Whether these bytes have the length that the first of them announces.
#[inline]
pub(super) fn is_whole(packed: &[u8]) -> bool {
    packed.first().is_some_and(|form| length(*form) == packed.len())
}

/// Whether the data is null.
#[inline]
pub(super) fn data_is_null(packed: &[u8]) -> bool {
    packed[0] & NULL_DATA != 0
}

/// Reads only the version.
#[inline]
pub(super) fn version(mut packed: &[u8]) -> i32 {
    take::<CommonMeta>(&mut packed).version.get()
}

#[inline(always)]
pub(super) fn meta(mut packed: &[u8]) -> Meta {
    let CommonMeta { form, czxid, ctime, version, mzxid, mtime } = take(&mut packed);
    let mut meta = Meta::created(Zxid(czxid.get()), ctime.get(), Owner::NONE);
    meta.version = version.get();
    meta.mzxid = Zxid(mzxid.get());
    meta.mtime = mtime.get();
    if form & CHILDREN != 0 {
        let Children { cversion, pzxid } = take(&mut packed);
        meta.cversion = cversion.get();
        meta.pzxid = Zxid(pzxid.get());
    }
    if form & OWNED != 0 {
        meta.owner = Owner(take::<I64>(&mut packed).get());
    }
    if form & RARE != 0 {
        let RareMeta { aversion, ctime_top, mtime_top } = take(&mut packed);
        meta.aversion = aversion.get();
        meta.ctime.0 |= i64::from(ctime_top.get()) << TIME_BITS;
        meta.mtime.0 |= i64::from(mtime_top.get()) << TIME_BITS;
    }
    meta
}

/// Reads only the fields that children change.
#[inline]
pub(super) fn children(mut packed: &[u8]) -> ChildrenMeta {
    let CommonMeta { form, czxid, .. } = take(&mut packed);
    if form & CHILDREN == 0 {
        return ChildrenMeta { cversion: 0, pzxid: Zxid(czxid.get()) };
    }
    let Children { cversion, pzxid } = take(&mut packed);
    ChildrenMeta { cversion: cversion.get(), pzxid: Zxid(pzxid.get()) }
}

/// Reads only the owner, which few znodes have.
#[inline]
pub(super) fn owner(packed: &[u8]) -> Owner {
    let form = packed[0];
    if form & OWNED == 0 {
        return Owner::NONE;
    }
    Owner(take::<I64>(&mut &packed[length(form & CHILDREN)..]).get())
}

#[inline(always)]
fn take<'a, Group: FromBytes + KnownLayout + Immutable>(packed: &mut &'a [u8]) -> &'a Group {
    let Ok((group, rest)) = Group::ref_from_prefix(packed) else { unreachable!("the form names the groups") };
    *packed = rest;
    group
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_i64() -> impl Strategy<Value = i64> {
        prop_oneof![any::<i64>(), 0i64..300, Just(i64::MIN), Just(i64::MAX)]
    }

    fn any_i32() -> impl Strategy<Value = i32> {
        prop_oneof![any::<i32>(), Just(0), Just(-1), Just(i32::MIN)]
    }

    proptest! {
        #[test]
        fn every_value_is_kept(
            longs in prop::array::uniform6(any_i64()),
            ints in prop::array::uniform3(any_i32()),
            is_null: bool,
        ) {
            let meta_in = Meta {
                czxid: Zxid(longs[0]),
                mzxid: Zxid(longs[1]),
                pzxid: Zxid(longs[2]),
                ctime: WallMs(longs[3]),
                mtime: WallMs(longs[4]),
                owner: Owner(longs[5]),
                version: ints[0],
                cversion: ints[1],
                aversion: ints[2],
            };
            let packed = Packed::new(&meta_in, is_null);
            let bytes = packed.as_bytes();
            prop_assert_eq!(length(bytes[0]), bytes.len());
            prop_assert_eq!(meta(bytes), meta_in);
            prop_assert_eq!((owner(bytes), version(bytes)), (meta_in.owner, meta_in.version));
            prop_assert_eq!(data_is_null(bytes), is_null);
        }
    }

    #[test]
    fn the_first_change_of_a_znode_needs_no_more_bytes() {
        let new = Meta::created(Zxid(3 << 32 | 1_000_000), WallMs(1_795_323_840_140), Owner::NONE);
        let changed = Meta { version: 1, mzxid: Zxid(4 << 32), mtime: WallMs(1_795_323_900_000), ..new };
        assert_eq!([new, changed].map(|meta| Packed::new(&meta, false).as_bytes().len()), [33, 33]);
    }
}

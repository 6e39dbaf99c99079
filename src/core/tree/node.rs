//! What a znode contains, and its digest.

use crc32fast::Hasher;
use zerocopy::big_endian::{I32, I64};
use zerocopy::{Immutable, IntoBytes};

use super::body::Body;
use super::index::Id;
use super::store::ROOT;
use super::{Tree, packed};
use crate::proto::client::{AclList, Stat};
use crate::types::{SessionId, WallMs, Zxid};

/// `ephemeralOwner` as it is stored. One number encodes four kinds of znodes (`EphemeralType`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner(pub i64);

impl Owner {
    /// A persistent znode.
    pub const NONE: Owner = Owner(0);
    /// A container.
    pub const CONTAINER: Owner = Owner(i64::MIN);
    /// The longest time to live in ms, about 34 years.
    pub const TTL_MS_MAX: i64 = (1 << 40) - 1;
    const TTL_MARK: i64 = 0xff00_0000_0000_0000_u64 as i64;
    /// The type of an extended owner. 0 means time to live, the only one that exists.
    const EXTENDED_BITS: i64 = 0x00ff_ff00_0000_0000;

    /// A znode that may be deleted `ttl_ms` (1 to 2^40-1) after its last change.
    pub fn ttl(ttl_ms: i64) -> Owner {
        Owner(Owner::TTL_MARK | ttl_ms)
    }

    /// The kind of the znode (`EphemeralType.get`). While extended types are off, a number that looks like a time to
    /// live is a session id. So is a number with an unknown extended type.
    #[inline]
    pub fn kind(self, types: ExtendedTypes) -> OwnerKind {
        let is_ttl_of_353 = types == ExtendedTypes::OnAsIn353 && self.0 < 0 && self != Owner::CONTAINER;
        let is_ttl = types != ExtendedTypes::Off && self.looks_like_ttl();
        match self {
            _ if is_ttl_of_353 || is_ttl => OwnerKind::Ttl(self.0 & Owner::TTL_MS_MAX),
            Owner::CONTAINER => OwnerKind::Container,
            Owner::NONE => OwnerKind::None,
            Owner(session) => OwnerKind::Session(SessionId(session)),
        }
    }

    /// Whether this is the encoding of a time to live, whatever the settings.
    pub fn looks_like_ttl(self) -> bool {
        self.0 & Owner::TTL_MARK == Owner::TTL_MARK && self.0 & Owner::EXTENDED_BITS == 0
    }
}

/// Whether znodes may have a time to live (`extendedTypesEnabled`, `emulate353TTLNodes`).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum ExtendedTypes {
    #[default]
    Off,
    On,
    /// Yes, also in the encoding of ZooKeeper 3.5.3: any negative number except a container's.
    OnAsIn353,
}

/// The meaning of an [`Owner`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OwnerKind {
    /// A persistent znode.
    None,
    /// An ephemeral znode of this session.
    Session(SessionId),
    Container,
    /// A znode with a time to live, in ms.
    Ttl(i64),
}

/// The stored metadata of a znode (`StatPersisted`): 60 bytes in a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Meta {
    /// Transaction that created the znode.
    pub czxid: Zxid,
    /// Transaction that last changed its data.
    pub mzxid: Zxid,
    /// Transaction that last created or deleted a child.
    pub pzxid: Zxid,
    pub ctime: WallMs,
    /// When its data last changed.
    pub mtime: WallMs,
    /// Session, container, time to live, or none.
    pub owner: Owner,
    /// Number of changes of the data.
    pub version: i32,
    /// Number of children **created** (not the cversion that clients see). Never decreases. Sequence numbers come from
    /// it.
    pub cversion: i32,
    /// Number of changes of the ACL.
    pub aversion: i32,
}

/// The fields of [`Meta`] that a create or a delete changes in the parent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChildrenMeta {
    pub cversion: i32,
    pub pzxid: Zxid,
}

impl Meta {
    pub(super) fn children(&self) -> ChildrenMeta {
        ChildrenMeta { cversion: self.cversion, pzxid: self.pzxid }
    }

    /// Metadata of a new znode.
    #[inline]
    pub fn created(zxid: Zxid, time: WallMs, owner: Owner) -> Meta {
        Meta {
            czxid: zxid,
            mzxid: zxid,
            pzxid: zxid,
            ctime: time,
            mtime: time,
            owner,
            version: 0,
            cversion: 0,
            aversion: 0,
        }
    }
}

/// A znode in one version of the tree.
#[derive(Clone, Copy)]
pub struct Znode<'a> {
    pub(super) tree: &'a Tree,
    pub(super) id: Id,
    pub(super) body: Body<'a>,
}

impl<'a> Znode<'a> {
    /// Its number, which stays the same in all versions that have this znode.
    #[inline]
    pub fn id(self) -> Id {
        self.id
    }

    /// The last component of the path. Empty for the root.
    pub fn name(self) -> &'a [u8] {
        self.body.name()
    }

    /// The data. Null and empty differ.
    #[inline]
    pub fn data(self) -> Option<&'a [u8]> {
        (!packed::data_is_null(self.body.meta())).then(|| self.body.data())
    }

    /// Bytes of data; 0 for null.
    #[inline]
    pub fn data_len(self) -> usize {
        self.body.data_len()
    }

    #[inline]
    pub fn acl(self) -> &'a AclList {
        self.body.acl()
    }

    #[inline]
    pub fn meta(self) -> Meta {
        packed::meta(self.body.meta())
    }

    /// The version from [`Znode::meta`], which takes longer.
    #[inline]
    pub fn version(self) -> i32 {
        packed::version(self.body.meta())
    }

    /// These fields from [`Znode::meta`].
    #[inline]
    pub fn children_meta(self) -> ChildrenMeta {
        packed::children(self.body.meta())
    }

    /// The owner from [`Znode::meta`].
    #[inline]
    pub(super) fn owner(self) -> Owner {
        packed::owner(self.body.meta())
    }

    #[inline]
    pub fn child_count(self) -> usize {
        self.body.children() as usize
    }

    /// Number of znodes below this one, at any depth. If it has changed since this version, this searches a log.
    pub fn descendant_count(self) -> usize {
        self.tree.view.descendants(self.id, self.body) as usize
    }

    /// Like [`Znode::descendant_count`] in this version or a later one, without a search.
    pub fn approximate_descendant_count(self) -> usize {
        self.body.counts().descendants as usize
    }

    /// `None` for the root.
    #[inline]
    pub fn parent(self) -> Option<Znode<'a>> {
        (self.id != ROOT).then(|| self.tree.znode(self.tree.view.parent(self.id)))
    }

    /// The child with this name. A lookup by path is faster.
    pub fn child(self, name: &str) -> Option<Znode<'a>> {
        self.tree.at(&[&self.tree.view.path(self.id)[..], b"/", name.as_bytes()].concat())
    }

    #[inline]
    pub fn is_ephemeral(self) -> bool {
        !self.body.is_ttl() && matches!(self.owner().kind(ExtendedTypes::Off), OwnerKind::Session(_))
    }

    /// The stat that clients get (`DataNode.copyStat`).
    #[inline]
    pub fn stat(self) -> Stat {
        self.stat_of(&self.meta())
    }

    /// Like `stat`, if the metadata is already unpacked.
    #[inline]
    pub(super) fn stat_of(self, meta: &Meta) -> Stat {
        let Meta { czxid, mzxid, pzxid, ctime, mtime, owner, version, cversion, aversion } = *meta;
        let num_children = self.child_count() as i32;
        let is_ephemeral = !self.body.is_ttl() && matches!(owner.kind(ExtendedTypes::Off), OwnerKind::Session(_));
        Stat {
            czxid: czxid.0,
            mzxid: mzxid.0,
            ctime_ms: ctime.0,
            mtime_ms: mtime.0,
            version,
            cversion: cversion.wrapping_mul(2).wrapping_sub(num_children),
            aversion,
            ephemeral_owner: if is_ephemeral { owner.0 } else { 0 },
            data_length: self.data_len() as i32,
            num_children,
            pzxid: pzxid.0,
        }
    }
}

/// Apache's digest of a znode (`DigestCalculator`): the CRC-32 of path, data and stored metadata, or 0 below
/// `/zookeeper`. The root counts with an empty path.
pub fn digest(path: &str, data: Option<&[u8]>, meta: &Meta) -> u32 {
    Digester::default().digest(path, data, meta)
}

/// Apache leaves these znodes out.
pub(super) const NOT_SUMMED: &str = "/zookeeper/";
pub(super) const DIGESTED_META_BYTES: usize = size_of::<DigestedMeta>();

/// The CRC-32 of a znode's path and data. Its digest continues with the metadata, which only the writer knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartialDigest(u32);

/// Computes partial digests, on any shard.
#[derive(Default)]
pub struct PartialDigester {
    fresh: Hasher,
}

impl PartialDigester {
    /// `None` for the root and for paths that begin with `/zookeeper`, some of which have their own rules. The path
    /// must be ASCII.
    #[inline]
    pub fn of(&self, path: &str, data: Option<&[u8]>) -> Option<PartialDigest> {
        (path.len() > 1 && !path.starts_with(super::ZOOKEEPER)).then(|| {
            let mut sum = self.fresh.clone();
            sum.update(path.as_bytes());
            sum.update(data.unwrap_or_default());
            PartialDigest(sum.finalize())
        })
    }
}

/// Computes digests.
pub(super) struct Digester {
    /// Has summed nothing. To make another one takes as long as a short sum.
    fresh: Hasher,
    /// The bytes for a digest are assembled here, because one short run of bytes is summed faster than three.
    joined: [u8; JOINED_BYTES_MAX],
}

/// To copy more takes longer than it saves.
const JOINED_BYTES_MAX: usize = 512;

/// Metadata in the form that Apache stores and sums.
#[derive(IntoBytes, Immutable)]
#[repr(C)]
struct DigestedMeta {
    czxid: I64,
    mzxid: I64,
    pzxid: I64,
    ctime: I64,
    mtime: I64,
    version: I32,
    cversion: I32,
    aversion: I32,
    owner: I64,
}

impl From<&Meta> for DigestedMeta {
    #[inline]
    fn from(meta: &Meta) -> DigestedMeta {
        DigestedMeta {
            czxid: meta.czxid.0.into(),
            mzxid: meta.mzxid.0.into(),
            pzxid: meta.pzxid.0.into(),
            ctime: meta.ctime.0.into(),
            mtime: meta.mtime.0.into(),
            version: meta.version.into(),
            cversion: meta.cversion.into(),
            aversion: meta.aversion.into(),
            owner: meta.owner.0.into(),
        }
    }
}

impl Default for Digester {
    fn default() -> Digester {
        Digester { fresh: Hasher::new(), joined: [0; JOINED_BYTES_MAX] }
    }
}

impl Digester {
    /// See [`digest`].
    #[inline]
    pub(super) fn digest(&mut self, path: &str, data: Option<&[u8]>, meta: &Meta) -> u32 {
        if path.starts_with(NOT_SUMMED) {
            return 0;
        }
        let path = if path == "/" { b"" } else { path.as_bytes() };
        let data = data.unwrap_or_default();
        let mut sum = self.fresh.clone();
        if let Some(joined) = self.joined.get_mut(..path.len() + data.len() + size_of::<DigestedMeta>()) {
            joined[..path.len()].copy_from_slice(path);
            joined[path.len()..][..data.len()].copy_from_slice(data);
            joined[path.len() + data.len()..].copy_from_slice(DigestedMeta::from(meta).as_bytes());
            sum.update(joined);
        } else {
            for part in [path, data, DigestedMeta::from(meta).as_bytes()] {
                sum.update(part);
            }
        }
        sum.finalize()
    }

    /// Like [`Digester::digest`], if path and data are summed already. Whole blocks of 16 bytes are summed fastest, so
    /// four bytes precede the metadata, which reset a fresh CRC to zero. To continue from another state is then the
    /// same as to XOR that state into the next four bytes.
    #[inline(always)]
    pub(super) fn complete(&self, partial: PartialDigest, meta: &Meta) -> u32 {
        let state = i64::from((!partial.0).swap_bytes()) << 32;
        let meta = DigestedMeta::from(&Meta { czxid: Zxid(meta.czxid.0 ^ state), ..*meta });
        let mut bytes = [u8::MAX; 4 + size_of::<DigestedMeta>()];
        bytes[4..].copy_from_slice(meta.as_bytes());
        let mut sum = self.fresh.clone();
        sum.update(&bytes);
        sum.finalize()
    }

    /// The digest of a znode with other metadata. It needs neither path nor data, however long they are: for runs of
    /// equal length, the XOR of two sums is the sum of the XOR of the bytes, if that sum begins and ends without
    /// inverting its bits. And then zeros at the beginning make no difference.
    #[inline]
    pub(super) fn with_meta(&self, path: &str, digest: u32, before: &Meta, after: &Meta) -> u32 {
        if path.starts_with(NOT_SUMMED) {
            return 0;
        }
        let mut differences = [0; size_of::<DigestedMeta>().next_multiple_of(16)];
        let before = DigestedMeta::from(before);
        let after = DigestedMeta::from(after);
        let (inverted, changed) =
            differences.split_last_chunk_mut::<{ size_of::<DigestedMeta>() }>().expect("it is longer");
        *changed = std::array::from_fn(|at| before.as_bytes()[at] ^ after.as_bytes()[at]);
        // A sum begins by inverting its first four bytes.
        inverted.copy_from_slice(&[u8::MAX; 4]);
        let mut sum = self.fresh.clone();
        sum.update(&differences);
        digest ^ !sum.finalize()
    }
}

/// Like [`Digester::with_meta`], for the two fields that every create and delete changes. Looks up the effect of each
/// of their bytes, which takes a fifth of the time.
#[inline]
pub(super) fn digest_with_children(path: &str, digest: u32, before: ChildrenMeta, after: ChildrenMeta) -> u32 {
    static OF_PZXID: [[u32; 256]; 8] = effects(std::mem::offset_of!(DigestedMeta, pzxid));
    static OF_CVERSION: [[u32; 256]; 4] = effects(std::mem::offset_of!(DigestedMeta, cversion));
    if path.starts_with(NOT_SUMMED) {
        return 0;
    }
    let add = |digest: u32, (effects, byte): (&[u32; 256], u8)| digest ^ effects[usize::from(byte)];
    let digest = OF_PZXID.iter().zip((before.pzxid.0 ^ after.pzxid.0).to_be_bytes()).fold(digest, add);
    OF_CVERSION.iter().zip((before.cversion ^ after.cversion).to_be_bytes()).fold(digest, add)
}

/// For each byte of the field at this offset of [`DigestedMeta`]: how a digest changes with the XOR of its values.
const fn effects<const BYTES: usize>(offset: usize) -> [[u32; 256]; BYTES] {
    /// That of CRC-32, reflected.
    const POLYNOMIAL: u32 = 0xedb8_8320;
    let mut effects = [[0; 256]; BYTES];
    let mut byte = 0;
    while byte < 256 {
        // Each round appends a zero, so it gives the effect of the byte at one place further from the end.
        let mut sum = byte as u32;
        let mut at = DIGESTED_META_BYTES;
        while at > offset {
            let mut bits = 0;
            while bits < 8 {
                sum = (sum >> 1) ^ ((sum & 1) * POLYNOMIAL);
                bits += 1;
            }
            at -= 1;
            if at - offset < BYTES {
                effects[at - offset][byte] = sum;
            }
        }
        byte += 1;
    }
    effects
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_meaning_of_an_owner_depends_on_the_settings() {
        use ExtendedTypes::*;
        let check = |owner: u64, types, expected| assert_eq!(Owner(owner as i64).kind(types), expected, "{owner:x}");
        let session = |id: u64| OwnerKind::Session(SessionId(id as i64));
        for types in [Off, On, OnAsIn353] {
            check(0, types, OwnerKind::None);
            check(1 << 63, types, OwnerKind::Container);
            check(0x0100_0000_1234_0000, types, session(0x0100_0000_1234_0000));
        }
        check(0xff00_0000_0000_03e8, Off, session(0xff00_0000_0000_03e8));
        check(0xff00_0000_0000_03e8, On, OwnerKind::Ttl(1000));
        check(0xff00_00ff_ffff_ffff, On, OwnerKind::Ttl(Owner::TTL_MS_MAX));
        check(0x8000_0000_0000_03e8, On, session(0x8000_0000_0000_03e8));
        check(0x8000_0000_0000_03e8, OnAsIn353, OwnerKind::Ttl(1000));
        assert_eq!(Owner::ttl(1000).0 as u64, 0xff00_0000_0000_03e8);
    }

    #[test]
    fn digest_of_the_worked_example() {
        let meta = Meta::created(Zxid(0x100000002), WallMs(0x1a2004f6525), Owner::NONE);
        assert_eq!(digest("/a", Some(b"hello"), &meta), 0xf5dab29e);
        let root = Meta::created(Zxid(0), WallMs(0), Owner::NONE);
        assert_eq!(digest("/", Some(b""), &root), 0x04128908);
        assert_eq!(digest("/zookeeper", Some(b""), &root), 0x4db44d58);
        assert_eq!(digest("/zookeeper/quota", Some(b""), &root), 0);
    }

    #[test]
    fn a_completed_partial_digest_is_the_digest() {
        let meta = Meta { version: 3, ..Meta::created(Zxid(0x100000002), WallMs(0x1a2004f6525), Owner(-7)) };
        for data in [None, Some(&[][..]), Some(&[7; 5]), Some(&[7; 5000])] {
            let partial = PartialDigester::default().of("/a", data).unwrap();
            assert_eq!(Digester::default().complete(partial, &meta), digest("/a", data, &meta));
        }
        for path in ["/", "/zookeeper/quota"] {
            assert_eq!(PartialDigester::default().of(path, None), None);
        }
    }

    #[test]
    fn the_digest_with_other_metadata_follows_from_the_last_one() {
        let before = Meta::created(Zxid(0x100000002), WallMs(0x1a2004f6525), Owner::NONE);
        let after = Meta { czxid: Zxid(-1), pzxid: Zxid(7), cversion: 3, owner: Owner::CONTAINER, ..before };
        for (path, bytes) in [("/", 0), ("/a", 5), ("/a", 5000), ("/zookeeper/quota", 5)] {
            let of = |meta| digest(path, Some(&vec![7; bytes]), meta);
            assert_eq!(Digester::default().with_meta(path, of(&before), &before, &after), of(&after), "{path} {bytes}");
            let after = Meta { pzxid: Zxid(-0x1234_5678_9abc_def0), cversion: -0x1234_5678, ..before };
            assert_eq!(digest_with_children(path, of(&before), before.children(), after.children()), of(&after));
        }
    }
}

//! The byte layout of the native write-ahead log: segment header, record header, and the scan of a segment.
//!
//! A segment is a file of fixed size, filled with zeros before its first use. Its first block contains the header.
//! Records follow from the second block on, each at a multiple of 8. A record is valid only if its checksum matches.
//! The checksum includes the segment's salt and the record's position, so it detects old records of a recycled segment,
//! misplaced blocks and flipped bits. Each record also contains the checksum of the previous one, and the position up
//! to which the log was durable when it was written. This distinguishes corruption from a torn write at the tail: bytes
//! below that position had been acknowledged. The rest of a block after a record may be unused; the next record then
//! begins a block.
//!
//! `docs/internals/format.md` describes the complete layout. All numbers are little-endian.

use zerocopy::little_endian::{I64, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::checksum;
use crate::planted::{self, Bug};
use crate::types::Zxid;

/// Least size of a write, and the unit of positions in a flush.
pub const BLOCK_BYTES: usize = 4096;
/// Position of the first record in a segment.
pub const FIRST_RECORD: u64 = BLOCK_BYTES as u64;
/// Records start at multiples of this.
pub const RECORD_ALIGN: usize = 8;

/// The first bytes of a segment.
pub const MAGIC: [u8; 8] = *b"RINGKLOG";
const VERSION: u32 = 1;

/// The beginning of a segment: 32 bytes, then zeros to the end of the block. It is flushed before the segment is used
/// and never changed afterwards, so a wrong header is damage, not an incomplete write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct SegmentHeader {
    magic: [u8; 8],
    version: U32,
    /// CRC-32C of the header with this field 0.
    crc: U32,
    /// 1 for the first segment of a log, then increasing by 1; also in the file's name.
    sequence: U64,
    /// A new random number for each use of a file.
    salt: U64,
}

/// The end of a series of records, where the next one continues. The first record of a segment contains the link to the
/// previous segment, or zeros if there is none.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SegmentLink {
    /// End of the last record in its segment; 0 if there is none.
    pub end: u64,
    /// Checksum of the last record.
    pub crc: u32,
    /// The last transaction.
    pub zxid: Zxid,
}

impl SegmentHeader {
    pub fn new(sequence: u64, salt: u64) -> SegmentHeader {
        let mut header = SegmentHeader {
            magic: MAGIC,
            version: VERSION.into(),
            crc: 0.into(),
            sequence: sequence.into(),
            salt: salt.into(),
        };
        header.crc = crc32c::crc32c(header.as_bytes()).into();
        header
    }

    /// The first block of a segment.
    pub fn to_block(&self) -> [u8; BLOCK_BYTES] {
        let mut block = [0; BLOCK_BYTES];
        block[..size_of::<SegmentHeader>()].copy_from_slice(self.as_bytes());
        block
    }

    /// Reads the header of a segment. The error says what is wrong.
    pub fn read(segment: &[u8]) -> Result<SegmentHeader, &'static str> {
        let (header, _) = SegmentHeader::read_from_prefix(segment).map_err(|_| "it is shorter than a header")?;
        if header.magic != MAGIC {
            return Err("it does not begin with RINGKLOG");
        }
        let unsummed = SegmentHeader { crc: 0.into(), ..header };
        if crc32c::crc32c(unsummed.as_bytes()) != header.crc.get() {
            return Err("the checksum of its header is wrong");
        }
        if header.version.get() != VERSION {
            return Err("it has a format version that this release does not know");
        }
        Ok(header)
    }

    pub fn sequence(&self) -> u64 {
        self.sequence.get()
    }

    pub fn salt(&self) -> u64 {
        self.salt.get()
    }
}

/// The header of a record: 32 bytes before the payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct RecordHeader {
    /// CRC-32C over salt, position, the rest of this header and the payload.
    crc: U32,
    /// Checksum of the previous record in this segment, 0 for the first.
    previous_crc: U32,
    payload_bytes: U32,
    kind: U32,
    zxid: I64,
    /// The segment was durable up to this position when the record was written.
    durable: U64,
}

/// The type of a record's payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A transaction in Apache's format.
    Txn = 1,
    /// The [`SegmentLink`] to the previous segment: `end`, `crc` and `zxid` as 8 bytes each. The first record of each
    /// segment.
    Link = 2,
}

/// Bytes to check in a segment without a link. Either it was never used, or its first record is damaged, and a later
/// record within this range proves it.
pub const UNLINKED_BYTES: u64 = FIRST_RECORD + (32 << 20);

/// The part of a segment that [`link_of`] reads: the block of the header, and the link.
pub const HEAD_BYTES: usize = FIRST_RECORD as usize + RECORD_HEADER_BYTES + LINK_BYTES;

/// Length of a record's header.
pub const RECORD_HEADER_BYTES: usize = size_of::<RecordHeader>();

/// Size of a record with this payload, including its header and padding.
pub fn record_bytes(payload_bytes: usize) -> usize {
    (RECORD_HEADER_BYTES + payload_bytes + RECORD_ALIGN - 1) & !(RECORD_ALIGN - 1)
}

/// Size of a segment that has room for a record with this payload.
pub fn segment_bytes_for(payload_bytes: usize) -> u64 {
    (BLOCK_BYTES + record_bytes(LINK_BYTES) + record_bytes(payload_bytes)).next_multiple_of(BLOCK_BYTES) as u64
}

/// The position of a record, and what it must contain about its segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordPosition {
    /// Salt of the segment.
    pub salt: u64,
    /// Position in the segment.
    pub position: u64,
    /// Checksum of the previous record.
    pub previous_crc: u32,
    /// The segment is durable up to this position.
    pub durable: u64,
}

/// Appends a record for `place`. Returns its checksum.
pub fn encode_record(out: &mut Vec<u8>, place: RecordPosition, kind: Kind, zxid: Zxid, payload: &[u8]) -> u32 {
    let start = out.len();
    out.resize(start + record_bytes(payload.len()), 0);
    write_record(&mut out[start..], place, kind, zxid, payload)
}

/// Like [`encode_record`], but overwrites `out`, which must have the [size of the record](record_bytes).
#[inline(always)]
pub fn write_record(out: &mut [u8], place: RecordPosition, kind: Kind, zxid: Zxid, payload: &[u8]) -> u32 {
    let header = RecordHeader {
        crc: 0.into(),
        previous_crc: place.previous_crc.into(),
        payload_bytes: (payload.len() as u32).into(),
        kind: (kind as u32).into(),
        zxid: zxid.0.into(),
        durable: place.durable.into(),
    };
    let end = RECORD_HEADER_BYTES + payload.len();
    // The padding is in these bytes, and a fixed number of them needs no call.
    *out.last_chunk_mut().expect("a header is longer") = [0; RECORD_ALIGN];
    out[..RECORD_HEADER_BYTES].copy_from_slice(header.as_bytes());
    out[RECORD_HEADER_BYTES..end].copy_from_slice(payload);
    // The bytes that the checksum covers are contiguous here.
    let crc = checksum::of_record(place.salt, place.position, &out[CRC_BYTES..end]);
    out[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
    crc
}

/// The checksum at the beginning of a record does not cover itself.
const CRC_BYTES: usize = size_of::<U32>();
const LINK_BYTES: usize = 24;

/// Appends the first record of a segment.
pub fn encode_link(out: &mut Vec<u8>, salt: u64, previous: SegmentLink) -> u32 {
    let mut payload = [0; LINK_BYTES];
    payload[..8].copy_from_slice(&previous.end.to_le_bytes());
    payload[8..16].copy_from_slice(&u64::from(previous.crc).to_le_bytes());
    payload[16..].copy_from_slice(&previous.zxid.0.to_le_bytes());
    let place = RecordPosition { salt, position: FIRST_RECORD, previous_crc: 0, durable: FIRST_RECORD };
    encode_record(out, place, Kind::Link, previous.zxid, &payload)
}

impl SegmentLink {
    /// Reads the payload of a link; `None` if it is too short.
    pub fn read(payload: &[u8]) -> Option<SegmentLink> {
        let number = |at: usize| Some(u64::from_le_bytes(payload.get(at..at + 8)?.try_into().ok()?));
        Some(SegmentLink { end: number(0)?, crc: number(8)? as u32, zxid: Zxid(number(16)? as i64) })
    }
}

impl RecordHeader {
    /// Reads a possible header of a record at `position`. Only its kind and its durable position are checked. Zeros,
    /// the usual case, are not a kind.
    pub fn read(bytes: &[u8], position: u64) -> Option<RecordHeader> {
        let (header, _) = RecordHeader::read_from_prefix(bytes).ok()?;
        let is_known = header.kind.get() == Kind::Txn as u32 || header.kind.get() == Kind::Link as u32;
        (is_known && header.durable.get() <= position).then_some(header)
    }

    pub fn crc(&self) -> u32 {
        self.crc.get()
    }

    pub fn previous_crc(&self) -> u32 {
        self.previous_crc.get()
    }

    /// Length of the payload.
    pub fn payload_bytes(&self) -> u32 {
        self.payload_bytes.get()
    }

    /// Whether the record has this kind.
    pub fn is(&self, kind: Kind) -> bool {
        self.kind.get() == kind as u32
    }

    pub fn zxid(&self) -> Zxid {
        Zxid(self.zxid.get())
    }

    pub fn durable(&self) -> u64 {
        self.durable.get()
    }

    /// CRC-32C of everything before the payload. Continued with the payload, it becomes [`RecordHeader::crc`].
    pub fn checksum_before_payload(&self, salt: u64, position: u64) -> u32 {
        crc32c::crc32c_append(checksum::of_place(salt, position), &self.as_bytes()[CRC_BYTES..])
    }

    fn checksum(&self, salt: u64, position: u64, payload: &[u8]) -> u32 {
        crc32c::crc32c_append(self.checksum_before_payload(salt, position), payload)
    }
}

/// A valid record with a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record<'a> {
    /// Position in the segment.
    pub position: u64,
    pub zxid: Zxid,
    pub payload: &'a [u8],
}

/// The result of [`walk`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Walk {
    /// The link to the previous segment; `None` in an unused segment.
    pub previous: Option<SegmentLink>,
    pub end: End,
    /// The transaction of an incomplete record at the end: a flush was running when the server stopped.
    pub torn: Option<Zxid>,
    /// Damaged parts that were passed over, because a snapshot contains their transactions.
    pub covered: Vec<CoveredCorruption>,
}

/// Other files of the same directory, for [`walk_with_context`].
#[derive(Clone, Copy, Default, Debug)]
pub struct WalkContext {
    /// The link of the next segment.
    pub next: Option<SegmentLink>,
    /// Snapshots and earlier logs contain all transactions up to this one.
    pub known: Zxid,
}

/// A damaged part of a segment whose transactions are in a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CoveredCorruption {
    /// Where the damage begins.
    pub position: u64,
    /// The transaction before the damaged part.
    pub after: Zxid,
    /// The transaction behind it.
    pub before: Zxid,
}

/// The end of a segment's records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum End {
    /// There is no record at this position, and no later record that was written when this position was durable. The
    /// log ends here, or a crash interrupted a flush.
    Clean(SegmentLink),
    /// Durable bytes are damaged, as a later record proves.
    Corrupt {
        /// End of the valid records.
        link: SegmentLink,
        /// Position of the later record, which was written when the damaged bytes were durable.
        proof: u64,
        /// Transaction of the later record.
        proof_zxid: Zxid,
    },
}

/// Reads a segment's records in order. `segment` is the whole file, with a valid header.
///
/// Calls `visit` with each transaction. An error of `visit` ends the walk.
pub fn walk<'a, E>(
    segment: &'a [u8],
    header: &SegmentHeader,
    visit: impl FnMut(Record<'a>) -> Result<(), E>,
) -> Result<Walk, E> {
    walk_with_context(segment, header, WalkContext::default(), visit)
}

/// Like [`walk`], for a segment among other files.
///
/// The records end where the next segment continues: the kernel may have written later ones after their process had
/// ended, and after the next process had read the segment. A proof record shows that they are not such records, and
/// then they count.
///
/// Damage does not matter if the first intact record behind it has a known transaction, because the damaged ones are
/// older.
pub fn walk_with_context<'a, E>(
    segment: &'a [u8],
    header: &SegmentHeader,
    context: WalkContext,
    mut visit: impl FnMut(Record<'a>) -> Result<(), E>,
) -> Result<Walk, E> {
    let salt = header.salt();
    let mut previous = None;
    let mut link = SegmentLink { end: FIRST_RECORD, crc: 0, zxid: Zxid::ZERO };
    let mut covered = Vec::new();
    loop {
        let mut found = next_record(segment, salt, link);
        if found.is_some() && context.next == Some(link) && proof(segment, salt, link.end).is_none() {
            break;
        }
        if found.is_none() && previous.is_some() && link.zxid < context.known {
            found = record_behind_corruption(segment, salt, link, context.known);
            let before = found.map(|(_, record, _)| record.zxid());
            covered.extend(before.map(|before| CoveredCorruption { position: link.end, after: link.zxid, before }));
        }
        let Some((position, record, payload)) = found else { break };
        let zxid = Zxid(record.zxid.get());
        if previous.is_none() {
            if record.kind.get() != Kind::Link as u32 {
                break;
            }
            let Some(read) = SegmentLink::read(payload) else { break };
            previous = Some(read);
        } else if record.kind.get() == Kind::Txn as u32 && zxid > link.zxid {
            visit(Record { position, zxid, payload })?;
        } else {
            break;
        }
        link = SegmentLink { end: position + record_bytes(payload.len()) as u64, crc: record.crc.get(), zxid };
    }
    if let Some((proof, proof_zxid)) = proof(segment, salt, link.end) {
        return Ok(Walk { previous, end: End::Corrupt { link, proof, proof_zxid }, torn: None, covered });
    }
    Ok(Walk { previous, end: End::Clean(link), torn: torn_record(segment, link), covered })
}

/// Finds a record after `end` that was written when `end` was durable. Returns its position and its transaction. Its
/// distance depends on how much data waited for a flush. Only records of the current use of the file match, because the
/// checksum includes the salt.
///
/// Data of clients may look like the headers of long, nested records. The search computes checksums for at most as many
/// bytes as all real records can have, including those of earlier uses.
fn proof(segment: &[u8], salt: u64, end: u64) -> Option<(u64, Zxid)> {
    later_record(segment, salt, end, end + 1)
}

/// The first intact record behind damaged ones that were durable, if its transaction is known.
fn record_behind_corruption(
    segment: &[u8],
    salt: u64,
    link: SegmentLink,
    known: Zxid,
) -> Option<(u64, RecordHeader, &[u8])> {
    // Records without a proof record may be the rest of a flush that was never acknowledged.
    proof(segment, salt, link.end)?;
    let (position, zxid) = later_record(segment, salt, link.end, 0)?;
    let (record, payload) = record_at(segment, salt, position)?;
    (zxid > link.zxid && zxid <= known && record.is(Kind::Txn)).then_some((position, record, payload))
}

/// The first intact record after `end` that was written when at least `durable_min` bytes were durable.
fn later_record(segment: &[u8], salt: u64, end: u64, durable_min: u64) -> Option<(u64, Zxid)> {
    let mut at = end as usize;
    let mut left = 2 * segment.len();
    while at < segment.len() {
        if at.is_multiple_of(BLOCK_BYTES) && segment[at..].starts_with(&[0; BLOCK_BYTES]) {
            at += BLOCK_BYTES;
            continue;
        }
        let room = segment.len().saturating_sub(at + RECORD_HEADER_BYTES);
        let may_be =
            |head: &RecordHeader| head.durable.get() >= durable_min && head.payload_bytes.get() as usize <= room;
        let head = RecordHeader::read(&segment[at..], at as u64).filter(may_be);
        if let Some(head) = head {
            left = left.checked_sub(head.payload_bytes.get() as usize)?;
            if record_at(segment, salt, at as u64).is_some() {
                return Some((at as u64, Zxid(head.zxid.get())));
            }
        }
        at += RECORD_ALIGN;
    }
    None
}

/// The link in the first record of a segment. `None` if the segment was never used, or if its header or that record is
/// damaged. `head` contains at least the first [`HEAD_BYTES`] of segment `sequence`.
pub fn link_of(head: &[u8], sequence: u64) -> Option<SegmentLink> {
    let header = SegmentHeader::read(head).ok().filter(|header| header.sequence() == sequence)?;
    let (record, payload) = record_at(head, header.salt(), FIRST_RECORD)?;
    if record.kind.get() == Kind::Link as u32 { SegmentLink::read(payload) } else { None }
}

/// The transaction of an incomplete next record, if there is one. Records from an earlier use of the file do not
/// contain the expected previous checksum.
fn torn_record(segment: &[u8], link: SegmentLink) -> Option<Zxid> {
    positions_after(link).into_iter().find_map(|position| {
        let (header, _) = RecordHeader::read_from_prefix(segment.get(position as usize..)?).ok()?;
        let follows = header.kind.get() == Kind::Txn as u32 && header.previous_crc.get() == link.crc;
        (follows && header.zxid.get() > link.zxid.0).then_some(Zxid(header.zxid.get()))
    })
}

/// Possible positions of the record after `link`: directly after it, or at the next block. A writer with more than one
/// running flush leaves the rest of a block unused between them.
pub fn positions_after(link: SegmentLink) -> [u64; 2] {
    [link.end, link.end.next_multiple_of(BLOCK_BYTES as u64)]
}

/// The record after `link`, with its position.
fn next_record(segment: &[u8], salt: u64, link: SegmentLink) -> Option<(u64, RecordHeader, &[u8])> {
    positions_after(link).into_iter().find_map(|position| {
        let (record, payload) = record_at(segment, salt, position)?;
        (record.previous_crc.get() == link.crc).then_some((position, record, payload))
    })
}

/// The record at this position, if it is complete and valid.
fn record_at(segment: &[u8], salt: u64, position: u64) -> Option<(RecordHeader, &[u8])> {
    let bytes = segment.get(position as usize..)?;
    let header = RecordHeader::read(bytes, position)?;
    let payload = bytes[RECORD_HEADER_BYTES..].get(..header.payload_bytes.get() as usize)?;
    let mut is_whole = header.checksum(salt, position, payload) == header.crc.get();
    if planted::is(Bug::ChecksumIgnored) {
        is_whole = true;
    }
    is_whole.then_some((header, payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: u64 = 0x1234_5678_9abc_def0;
    const BEFORE: SegmentLink = SegmentLink { end: 9000, crc: 77, zxid: Zxid(10) };

    /// A segment with records of these payload lengths, each flushed separately. Also returns the positions of all
    /// records, and the end of the last one.
    fn segment(lengths: &[usize]) -> (SegmentHeader, Vec<u8>, Vec<u64>) {
        let header = SegmentHeader::new(3, SALT);
        let mut bytes = header.to_block().to_vec();
        let mut previous_crc = encode_link(&mut bytes, SALT, BEFORE);
        let mut starts = Vec::new();
        for (i, len) in lengths.iter().enumerate() {
            let position = bytes.len() as u64;
            starts.push(position);
            let payload = vec![i as u8 + 1; *len];
            let place = RecordPosition { salt: SALT, position, previous_crc, durable: position };
            previous_crc = encode_record(&mut bytes, place, Kind::Txn, Zxid(11 + i as i64), &payload);
        }
        starts.push(bytes.len() as u64);
        bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES) + 2 * BLOCK_BYTES, 0);
        (header, bytes, starts)
    }

    /// The layout must not change: a segment of this release is identical to the golden file. To change the layout,
    /// increase the version, and write a new golden file with REWRITE=1.
    #[test]
    fn the_layout_is_that_of_the_golden_file() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/golden/native/ringlog.0000000000000003");
        let (header, bytes, _) = segment(&[5, 0, 4000, 33]);
        if std::env::var_os("REWRITE").is_some() {
            std::fs::write(path, &bytes).unwrap();
        }
        let golden = std::fs::read(path).unwrap();
        assert_eq!(SegmentHeader::read(&golden), Ok(header));
        assert_eq!(zxids(&golden, &header).0, [11, 12, 13, 14]);
        assert!(golden == bytes, "the bytes differ");
    }

    fn zxids(bytes: &[u8], header: &SegmentHeader) -> (Vec<i64>, End) {
        let mut seen = Vec::new();
        let walk = walk(bytes, header, |record| {
            seen.push(record.zxid.0);
            Ok::<(), ()>(())
        })
        .unwrap();
        assert!(seen.is_empty() || walk.previous == Some(BEFORE));
        (seen, walk.end)
    }

    #[test]
    fn written_records_are_read_back() {
        let (header, bytes, starts) = segment(&[5, 0, 4000, 33]);
        assert_eq!(SegmentHeader::read(&bytes), Ok(header));
        let (seen, end) = zxids(&bytes, &header);
        assert_eq!(seen, [11, 12, 13, 14]);
        assert!(matches!(end, End::Clean(link) if link.end == starts[4] && link.zxid == Zxid(14)));
    }

    #[test]
    fn a_tail_cut_anywhere_ends_cleanly_before_it() {
        let (header, bytes, starts) = segment(&[50, 20, 30]);
        for cut in starts[0]..=starts[3] {
            let mut torn = bytes.clone();
            torn[cut as usize..].fill(0);
            let (seen, end) = zxids(&torn, &header);
            // A record's padding is zeros, so it can be cut off without a loss.
            let whole = starts[1..].iter().filter(|end| **end <= cut + 6).count();
            assert!(seen.len() >= starts[1..].iter().filter(|end| **end <= cut).count() && seen.len() <= whole);
            assert!(matches!(end, End::Clean(_)), "cut at {cut}");
        }
    }

    #[test]
    fn a_flipped_bit_in_durable_records_is_corruption_and_in_the_last_a_torn_tail() {
        let (header, bytes, starts) = segment(&[50, 20, 30]);
        for bit in starts[0] * 8..starts[3] * 8 {
            let mut flipped = bytes.clone();
            flipped[(bit / 8) as usize] ^= 1 << (bit % 8);
            let (seen, end) = zxids(&flipped, &header);
            if seen.len() == 3 {
                continue; // Padding.
            }
            let at = starts[seen.len()];
            assert!(bit / 8 >= at && bit / 8 < starts[seen.len() + 1], "bit {bit} ended the walk at {at}");
            if seen.len() == 2 {
                assert!(matches!(end, End::Clean(link) if link.end == at));
            } else {
                assert!(matches!(end, End::Corrupt { link, .. } if link.end == at), "bit {bit}: {end:?}");
            }
        }
    }

    /// With much data waiting for a flush, later records do not say yet that the flush has ended.
    #[test]
    fn corruption_differs_from_a_torn_tail_however_much_waits() {
        let header = SegmentHeader::new(3, SALT);
        let mut bytes = header.to_block().to_vec();
        let mut previous_crc = encode_link(&mut bytes, SALT, BEFORE);
        let corrupt = bytes.len();
        let mut append = |bytes: &mut Vec<u8>, zxid, durable| {
            let place = RecordPosition { salt: SALT, position: bytes.len() as u64, previous_crc, durable };
            previous_crc = encode_record(bytes, place, Kind::Txn, Zxid(zxid), &vec![1; 1 << 20]);
        };
        for zxid in 11..51 {
            append(&mut bytes, zxid, corrupt as u64);
        }
        let durable = bytes.len() as u64;
        append(&mut bytes, 51, durable);
        bytes[corrupt + RECORD_HEADER_BYTES] ^= 1;
        // A record that claims to be longer than the segment does not end the search.
        let claims = corrupt + RECORD_HEADER_BYTES + 64;
        let length = RecordHeader {
            crc: 0.into(),
            previous_crc: 0.into(),
            payload_bytes: u32::MAX.into(),
            kind: (Kind::Txn as u32).into(),
            zxid: 1.into(),
            durable: (corrupt as u64 + 8).into(),
        };
        bytes[claims..claims + RECORD_HEADER_BYTES].copy_from_slice(length.as_bytes());
        let (seen, end) = zxids(&bytes, &header);
        assert_eq!(seen, [0i64; 0]);
        assert!(matches!(end, End::Corrupt { proof_zxid: Zxid(51), .. }), "{end:?}");
    }

    /// Otherwise a client could make a start compute checksums of terabytes.
    #[test]
    fn data_that_looks_like_records_does_not_delay_a_start() {
        let (header, mut bytes, starts) = segment(&[5]);
        let end = starts[1];
        bytes.truncate(end as usize);
        let payload_bytes = 8 << 20;
        let head = RecordHeader {
            crc: 0.into(),
            previous_crc: 0.into(),
            payload_bytes: payload_bytes.into(),
            kind: (Kind::Txn as u32).into(),
            zxid: 99.into(),
            durable: (end + 8).into(),
        };
        while bytes.len() < 2 * payload_bytes as usize {
            bytes.extend_from_slice(head.as_bytes());
        }
        // 260,000 headers that each claim 8 MiB.
        let (seen, end) = zxids(&bytes, &header);
        assert!(seen == [11] && matches!(end, End::Clean(_)), "{end:?}");
    }

    #[test]
    fn records_of_an_earlier_use_or_another_place_are_not_believed() {
        let (header, bytes, starts) = segment(&[50, 20, 30]);
        let reused = SegmentHeader::new(4, SALT + 1);
        assert_eq!(zxids(&bytes, &reused).0, [0i64; 0]);
        let mut misplaced = bytes.clone();
        let from = starts[0] as usize;
        let to = starts[1] as usize;
        misplaced.copy_within(to.., from);
        assert_eq!(zxids(&misplaced, &header).0, [0i64; 0]);
    }

    #[test]
    fn headers_are_checked() {
        let (header, bytes, _) = segment(&[]);
        assert!(SegmentHeader::read(&[0; BLOCK_BYTES]).is_err());
        assert!(SegmentHeader::read(&bytes[..10]).is_err());
        for byte in 0..size_of::<SegmentHeader>() {
            let mut corrupt = bytes.clone();
            corrupt[byte] ^= 4;
            assert!(SegmentHeader::read(&corrupt).is_err(), "byte {byte}");
        }
        assert_eq!(header.sequence(), 3);
    }
}

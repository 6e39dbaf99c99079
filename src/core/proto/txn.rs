//! Transactions as they are proposed, logged and applied.
//!
//! Log records, PROPOSAL and INFORM contain the same bytes, which are Apache's: the 32-byte `TxnHeader`, the record of
//! the transaction's type, and an optional 12-byte digest. Source: `TxnHeader`, `CreateTxn` … in `zookeeper.jute`;
//! `SerializeUtils.serializeRequest`.
//!
//! A transaction borrows its paths and its data from the bytes that it was read from, or from its request.

use std::borrow::Cow;

use super::client::AclList;
use super::frame;
use super::op::Target;
use crate::jute::{DecodeError, Reader, Write, is_ascii};
use crate::types::{SessionId, WallMs, Zxid};

/// The fields that all transactions have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TxnHeader {
    /// The client's session, or 0 for the server itself.
    pub session: SessionId,
    /// The xid of the request, or 0 if no client waits.
    pub cxid: i32,
    pub zxid: Zxid,
    /// The leader's wall clock.
    pub time: WallMs,
}

impl TxnHeader {
    /// Reads the fields before the transaction's type.
    #[inline(always)]
    pub fn decode(r: &mut Reader<'_>) -> Result<TxnHeader, DecodeError> {
        Ok(TxnHeader { session: SessionId(r.long()?), cxid: r.int()?, zxid: Zxid(r.long()?), time: WallMs(r.long()?) })
    }
}

/// The kind of a new znode (`EphemeralType` and the transaction's type).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CreateKind {
    /// Transaction type 1. An ephemeral belongs to the session in the header.
    Plain { ephemeral: bool },
    /// Type 19: deleted by the server once it has had children and is empty.
    Container,
    /// Type 21: deleted by the server after this many ms without a change, if it has no children.
    Ttl(i64),
}

/// A change to the replicated state, as it is logged.
#[derive(Clone, PartialEq, Debug)]
pub enum Txn<'a> {
    /// Type -10.
    CreateSession {
        /// The negotiated timeout.
        timeout_ms: i32,
    },
    /// Type -11: the paths of the session's ephemerals, or `None` if the leader did not list them.
    CloseSession {
        /// Deleted first, in this order. The session's other ephemerals follow.
        paths: Option<Vec<Cow<'a, str>>>,
    },
    /// Types 1, 15, 19, 21.
    Create {
        /// Includes the sequence number.
        path: Cow<'a, str>,
        /// Null and empty are different.
        data: Option<Cow<'a, [u8]>>,
        /// After the validation, which replaces `auth` entries.
        acl: AclList,
        kind: CreateKind,
        /// Opcode 15 instead of 1: the same effect, but the reply contains the `Stat`.
        with_stat: bool,
        /// The parent's number of created children after this one; -1 means one more than before.
        parent_cversion: i32,
    },
    /// Type 2, or type 20 if the server deletes a container or a znode whose time to live is over.
    Delete {
        path: Cow<'a, str>,
        /// Type 20.
        by_server: bool,
    },
    /// Type 5.
    SetData {
        path: Cow<'a, str>,
        /// Null and empty are different.
        data: Option<Cow<'a, [u8]>>,
        /// The new version.
        version: i32,
    },
    /// Type 16: a new configuration of the ensemble, as the data of `/zookeeper/config`.
    Reconfig {
        path: Cow<'a, str>,
        /// The text of the configuration. Its version is the zxid of this transaction.
        data: Option<Cow<'a, [u8]>>,
        /// Always -1.
        version: i32,
    },
    /// Type 7.
    SetAcl {
        path: Cow<'a, str>,
        acl: AclList,
        /// The new version of the ACL.
        version: i32,
    },
    /// Type 13, only inside a multi: changes nothing.
    Check {
        path: Cow<'a, str>,
        /// The current version plus 1, as Apache logs it.
        version: i32,
    },
    /// Type -1: a request that failed the validation. Uses a zxid and changes nothing else.
    Error {
        /// An [`super::ErrorCode`].
        err: i32,
    },
    /// Type 14: all parts or none. A failed multi contains an `Error` and changes nothing.
    Multi(Vec<Txn<'a>>),
}

const VERSION_OF_DIGEST: i32 = 2;

impl<'a> Txn<'a> {
    /// The znode that this changes, if it is only one.
    pub fn path(&self) -> Option<&str> {
        match self {
            Txn::Create { path, .. }
            | Txn::Delete { path, .. }
            | Txn::SetData { path, .. }
            | Txn::Reconfig { path, .. }
            | Txn::SetAcl { path, .. }
            | Txn::Check { path, .. } => Some(path),
            Txn::CreateSession { .. } | Txn::CloseSession { .. } | Txn::Error { .. } | Txn::Multi(_) => None,
        }
    }

    /// The parts of a multi, none if it has failed, or else the transaction itself.
    pub fn applied_parts(&self) -> &[Txn<'a>] {
        match self {
            Txn::Multi(parts) if Txn::is_failed_multi(parts) => &[],
            Txn::Multi(parts) => parts,
            txn => std::slice::from_ref(txn),
        }
    }

    /// The type in the header and before each part of a multi.
    pub fn type_code(&self) -> i32 {
        match self {
            Txn::CreateSession { .. } => -10,
            Txn::CloseSession { .. } => -11,
            Txn::Create { kind: CreateKind::Plain { .. }, with_stat: false, .. } => 1,
            Txn::Create { kind: CreateKind::Plain { .. }, with_stat: true, .. } => 15,
            Txn::Create { kind: CreateKind::Container, .. } => 19,
            Txn::Create { kind: CreateKind::Ttl(_), .. } => 21,
            Txn::Delete { by_server: false, .. } => 2,
            Txn::Delete { by_server: true, .. } => 20,
            Txn::SetData { .. } => 5,
            Txn::Reconfig { .. } => 16,
            Txn::SetAcl { .. } => 7,
            Txn::Check { .. } => 13,
            Txn::Error { .. } => -1,
            Txn::Multi(_) => 14,
        }
    }

    /// Whether Apache 3.4 cannot apply this transaction.
    pub fn is_newer_than_3_4(&self) -> bool {
        match self {
            Txn::Multi(parts) => parts.iter().any(Txn::is_newer_than_3_4),
            txn => txn.type_code() > 14,
        }
    }

    /// Whether a part has failed, so that no part may be applied.
    pub fn is_failed_multi(parts: &[Txn<'_>]) -> bool {
        parts.iter().any(|part| matches!(part, Txn::Error { .. }))
    }

    /// The length of the record, without the header and the digest.
    pub fn record_bytes(&self) -> usize {
        // Characters beyond U+FFFF are written as two surrogates.
        let surrogates =
            |text: &str| if is_ascii(text.as_bytes()) { 0 } else { text.bytes().filter(|byte| *byte >= 0xf0).count() };
        let text = |text: &str| 4 + text.len() + 2 * surrogates(text);
        let buffer = |data: &Option<Cow<'_, [u8]>>| 4 + data.as_deref().map_or(0, <[u8]>::len);
        let acl = |acl: &AclList| match acl.entries() {
            None => 27,
            Some(entries) => {
                4 + entries.iter().map(|entry| 4 + text(&entry.id.scheme) + text(&entry.id.id)).sum::<usize>()
            }
        };
        match self {
            Txn::CreateSession { .. } | Txn::Error { .. } => 4,
            Txn::CloseSession { paths: None } => 0,
            Txn::CloseSession { paths: Some(paths) } => 4 + paths.iter().map(|path| text(path)).sum::<usize>(),
            Txn::Create { path, data, acl: list, kind, .. } => {
                let own = match kind {
                    CreateKind::Plain { .. } => 1,
                    CreateKind::Container => 0,
                    CreateKind::Ttl(_) => 8,
                };
                text(path) + buffer(data) + acl(list) + 4 + own
            }
            Txn::Delete { path, .. } => text(path),
            Txn::SetData { path, data, .. } | Txn::Reconfig { path, data, .. } => text(path) + buffer(data) + 4,
            Txn::SetAcl { path, acl: list, .. } => text(path) + acl(list) + 4,
            Txn::Check { path, .. } => text(path) + 4,
            Txn::Multi(parts) => 4 + parts.iter().map(|part| 8 + part.record_bytes()).sum::<usize>(),
        }
    }

    #[inline(always)]
    fn encode_record(&self, out: &mut Vec<u8>) {
        match self {
            Txn::CreateSession { timeout_ms } => out.put_int(*timeout_ms),
            Txn::CloseSession { paths: Some(paths) } => out.put_vector(paths, |out, path| out.put_string(path)),
            Txn::CloseSession { paths: None } => {}
            Txn::Create { path, data, acl, kind, with_stat: _, parent_cversion } => {
                out.put_string(path);
                out.put_buffer(data.as_deref());
                acl.encode(out);
                if let CreateKind::Plain { ephemeral } = kind {
                    out.put_bool(*ephemeral);
                }
                out.put_int(*parent_cversion);
                if let CreateKind::Ttl(ttl_ms) = kind {
                    out.put_long(*ttl_ms);
                }
            }
            Txn::Delete { path, .. } => out.put_string(path),
            Txn::SetData { path, data, version } | Txn::Reconfig { path, data, version } => {
                out.put_string(path);
                out.put_buffer(data.as_deref());
                out.put_int(*version);
            }
            Txn::SetAcl { path, acl, version } => {
                out.put_string(path);
                acl.encode(out);
                out.put_int(*version);
            }
            Txn::Check { path, version } => {
                out.put_string(path);
                out.put_int(*version);
            }
            Txn::Error { err } => out.put_int(*err),
            Txn::Multi(parts) => out.put_vector(parts, |out, part| part.encode_part(out)),
        }
    }

    /// Appends a part of a multi.
    fn encode_part(&self, out: &mut Vec<u8>) {
        out.put_int(self.type_code());
        let start = frame::begin(out);
        self.encode_record(out);
        frame::end(out, start);
    }

    /// Reads the record of type `code` at the start of `r`.
    fn decode_record(code: i32, r: &mut Reader<'a>) -> Result<Txn<'a>, DecodeError> {
        let position = r.position();
        Ok(match code {
            -10 => Txn::CreateSession { timeout_ms: r.int()? },
            -11 => Txn::CloseSession { paths: decode_close_session(r)? },
            1 | 15 => Txn::Create {
                path: r.required_string()?,
                data: r.buffer()?.map(Cow::Borrowed),
                acl: AclList::decode(r)?.unwrap_or(AclList::OPEN),
                kind: CreateKind::Plain { ephemeral: r.bool()? },
                with_stat: code == 15,
                // Records of ZooKeeper 3.3 end here.
                parent_cversion: if code == 1 && r.rest().is_empty() { -1 } else { r.int()? },
            },
            19 => Txn::Create {
                path: r.required_string()?,
                data: r.buffer()?.map(Cow::Borrowed),
                acl: AclList::decode(r)?.unwrap_or(AclList::OPEN),
                kind: CreateKind::Container,
                with_stat: true,
                parent_cversion: r.int()?,
            },
            21 => {
                let path = r.required_string()?;
                let data = r.buffer()?.map(Cow::Borrowed);
                let acl = AclList::decode(r)?.unwrap_or(AclList::OPEN);
                let parent_cversion = r.int()?;
                let kind = CreateKind::Ttl(r.long()?);
                Txn::Create { path, data, acl, kind, with_stat: true, parent_cversion }
            }
            2 | 20 => Txn::Delete { path: r.required_string()?, by_server: code == 20 },
            5 | 16 => {
                let path = r.required_string()?;
                let data = r.buffer()?.map(Cow::Borrowed);
                let version = r.int()?;
                match code {
                    5 => Txn::SetData { path, data, version },
                    _ => Txn::Reconfig { path, data, version },
                }
            }
            7 => Txn::SetAcl {
                path: r.required_string()?,
                acl: AclList::decode(r)?.unwrap_or(AclList::OPEN),
                version: r.int()?,
            },
            13 => Txn::Check { path: r.required_string()?, version: r.int()? },
            -1 => Txn::Error { err: r.int()? },
            14 => Txn::Multi(r.vector(Txn::decode_part)?.unwrap_or_default()),
            _ => return Err(DecodeError { position, expected: "a transaction type", got: code.into() }),
        })
    }

    /// Reads a part of a multi.
    fn decode_part(r: &mut Reader<'a>) -> Result<Txn<'a>, DecodeError> {
        let position = r.position();
        let code = r.int()?;
        if code == 14 {
            return Err(DecodeError { position, expected: "a part of a multi", got: code.into() });
        }
        let record = r.buffer()?.unwrap_or_default();
        Txn::decode_record(code, &mut Reader::new(record))
    }
}

/// The list may be missing. A digest may follow: 12 bytes that begin with its version, 2.
fn decode_close_session<'a>(r: &mut Reader<'a>) -> Result<Option<Vec<Cow<'a, str>>>, DecodeError> {
    let rest = r.rest();
    if rest.is_empty() || (rest.len() == DIGEST_LEN && rest.starts_with(&VERSION_OF_DIGEST.to_be_bytes())) {
        return Ok(None);
    }
    r.vector(Reader::required_string)
}

const DIGEST_LEN: usize = 12;
/// Length of the header with the type of the following record.
pub const HEADER_LEN: usize = 32;

/// The payload of a log record: a transaction with its header, and the digest of the tree after it.
#[derive(Clone, PartialEq, Debug)]
pub struct LoggedTxn<'a> {
    pub header: TxnHeader,
    pub txn: Txn<'a>,
    /// The digest of the whole tree after this transaction. `None` for errors, and if digests are off.
    pub digest: Option<u64>,
}

impl<'a> LoggedTxn<'a> {
    pub fn encode_parts(out: &mut Vec<u8>, header: &TxnHeader, txn: &Txn<'_>, digest: Option<u64>) {
        let digest = if matches!(txn, Txn::Error { .. }) { None } else { digest };
        LoggedTxn::encode_head(out, header, txn.type_code());
        txn.encode_record(out);
        LoggedTxn::encode_digest(out, digest);
    }

    /// Appends what precedes the record of this type.
    #[inline(always)]
    pub fn encode_head(out: &mut Vec<u8>, header: &TxnHeader, type_code: i32) {
        // Written in one piece, because every write makes a header, and this reserves space only once.
        let mut head = [0; HEADER_LEN];
        head[..8].copy_from_slice(&header.session.0.to_be_bytes());
        head[8..12].copy_from_slice(&header.cxid.to_be_bytes());
        head[12..20].copy_from_slice(&header.zxid.0.to_be_bytes());
        head[20..28].copy_from_slice(&header.time.0.to_be_bytes());
        head[28..].copy_from_slice(&type_code.to_be_bytes());
        out.put_raw(&head);
    }

    /// Appends what follows the record.
    #[inline(always)]
    pub fn encode_digest(out: &mut Vec<u8>, digest: Option<u64>) {
        if let Some(digest) = digest {
            let mut tail = [0; DIGEST_LEN];
            tail[..4].copy_from_slice(&VERSION_OF_DIGEST.to_be_bytes());
            tail[4..].copy_from_slice(&digest.to_be_bytes());
            out.put_raw(&tail);
        }
    }

    /// Errors: the bytes are not exactly one transaction.
    pub fn decode(bytes: &'a [u8]) -> Result<LoggedTxn<'a>, DecodeError> {
        let mut r = Reader::new(bytes);
        let header = TxnHeader::decode(&mut r)?;
        let code = r.int()?;
        let txn = Txn::decode_record(code, &mut r)?;
        let digest = if r.rest().len() >= DIGEST_LEN {
            let version = r.int()?;
            let digest = r.long()?;
            (version == VERSION_OF_DIGEST).then_some(digest as u64)
        } else {
            None
        };
        Ok(LoggedTxn { header, txn, digest })
    }

    /// The znode that an encoded transaction changes, if it is only one. This is faster than to decode it.
    pub fn target(bytes: &'a [u8]) -> Option<Target<'a>> {
        let mut r = Reader::new(bytes.get(HEADER_LEN - 4..)?);
        // These types have the number of their operation, and their records begin with the path too.
        Target::of(r.int().ok()?, r.rest())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unhex(s: &str) -> Vec<u8> {
        let digits: String = s.chars().filter(|c| c.is_ascii_hexdigit()).collect();
        digits.as_bytes().chunks(2).map(|p| u8::from_str_radix(std::str::from_utf8(p).unwrap(), 16).unwrap()).collect()
    }

    /// Checks records that Apache wrote in both directions.
    fn check(hex: &str, expected: Txn<'_>, digest: Option<u64>) {
        let bytes = unhex(hex);
        let logged = LoggedTxn::decode(&bytes).unwrap();
        assert_eq!(logged.txn, expected);
        assert_eq!(logged.digest, digest);
        let mut again = Vec::new();
        LoggedTxn::encode_parts(&mut again, &logged.header, &logged.txn, logged.digest);
        assert_eq!(again, bytes, "written back differently");
    }

    #[test]
    fn create_session() {
        check(
            "0100000cc6490000 00000000 0000000100000001 000001a2004f650b fffffff6 00001770 00000002 0000000051c6d660",
            Txn::CreateSession { timeout_ms: 6000 },
            Some(0x51c6d660),
        );
    }

    #[test]
    fn create() {
        check(
            "0100000cc6490000 00000001 0000000100000002 000001a2004f6525 00000001 00000002 2f61 00000005 68656c6c6f
             00000001 0000001f 00000005 776f726c64 00000006 616e796f6e65 00 00000001 00000002 000000022e91e849",
            Txn::Create {
                path: "/a".into(),
                data: Some(b"hello".into()),
                acl: AclList::OPEN,
                kind: CreateKind::Plain { ephemeral: false },
                with_stat: false,
                parent_cversion: 1,
            },
            Some(0x22e91e849),
        );
    }

    #[test]
    fn error_has_no_digest() {
        check(
            "0100000cc6490000 00000009 000000010000000a 000001a2004f657e ffffffff ffffff9b",
            Txn::Error { err: -101 },
            None,
        );
    }

    #[test]
    fn delete() {
        check(
            "0100000cc6490000 00000008 0000000100000009 000001a2004f6573 00000002
             00000011 2f612f7365712d30303030303030303031 00000002 00000003022b1b44",
            Txn::Delete { path: "/a/seq-0000000001".into(), by_server: false },
            Some(0x3022b1b44),
        );
    }

    #[test]
    fn close_session_with_and_without_its_list_and_digest() {
        let header = "0100000cc6490000 00000000 0000000100000002 000001a2004f6525 fffffff5";
        let digest = "00000002 0000000051c6d660";
        check(header, Txn::CloseSession { paths: None }, None);
        check(&format!("{header} {digest}"), Txn::CloseSession { paths: None }, Some(0x51c6d660));
        let list = "00000001 00000002 2f65";
        let with_list = Txn::CloseSession { paths: Some(vec!["/e".into()]) };
        check(&format!("{header} {list}"), with_list.clone(), None);
        check(&format!("{header} {list} {digest}"), with_list, Some(0x51c6d660));
    }

    /// Multis are never nested, and decoding a deeply nested one would overflow the stack.
    #[test]
    fn a_multi_in_a_multi_is_refused() {
        let header = TxnHeader { session: SessionId(7), cxid: 1, zxid: Zxid(9), time: WallMs(3) };
        let mut bytes = Vec::new();
        LoggedTxn::encode_parts(&mut bytes, &header, &Txn::Multi(vec![Txn::Multi(Vec::new())]), None);
        let error = LoggedTxn::decode(&bytes).unwrap_err();
        assert_eq!(error.got, 14);
    }

    #[test]
    fn multi_of_every_kind_round_trips() {
        let parts = vec![
            Txn::Create {
                path: "/m".into(),
                data: None,
                acl: AclList::read_only(),
                kind: CreateKind::Ttl(5),
                with_stat: true,
                parent_cversion: 3,
            },
            Txn::SetData { path: "/m".into(), data: Some(b"".into()), version: 1 },
            Txn::Reconfig { path: "/zookeeper/config".into(), data: Some(b"x".into()), version: -1 },
            Txn::Check { path: "/m".into(), version: 1 },
            Txn::Delete { path: "/m".into(), by_server: false },
            Txn::Error { err: -2 },
        ];
        let header = TxnHeader { session: SessionId(7), cxid: 1, zxid: Zxid(9), time: WallMs(3) };
        let mut bytes = Vec::new();
        LoggedTxn::encode_parts(&mut bytes, &header, &Txn::Multi(parts.clone()), Some(17));
        let others = [
            Txn::Multi(parts.clone()),
            Txn::CreateSession { timeout_ms: 1 },
            Txn::CloseSession { paths: Some(vec!["/e".into(), "/\u{1f980}".into()]) },
            Txn::CloseSession { paths: None },
        ];
        for txn in parts.iter().chain(&others) {
            let mut record = Vec::new();
            txn.encode_record(&mut record);
            assert_eq!(record.len(), txn.record_bytes(), "{txn:?}");
        }
        let logged = LoggedTxn::decode(&bytes).unwrap();
        assert_eq!(logged, LoggedTxn { header, txn: Txn::Multi(parts), digest: Some(17) });
    }
}

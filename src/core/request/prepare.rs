//! Validation: turns a write into a transaction for the current state, or into an error.
//!
//! The current state contains all earlier writes, including those that are not durable yet. The order of the checks is
//! Apache's, because the first failing check decides the error. Source: `PrepRequestProcessor.pRequest2Txn`.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::quota_access;
use crate::auth::{distinguished_name, principal};
use crate::proto::ErrorCode;
use crate::proto::client::{Acl, AclList, Id, Stat, perms};
use crate::proto::frame::JUTE_MAXBUFFER_DEFAULT;
use crate::proto::op::{CreateMode, DELETED_TREE_BYTES_MAX, NO_PATH, OpCode, WriteOp};
use crate::proto::txn::{CreateKind, Txn};
use crate::tree::quota::{self, QuotaExceeded};
use crate::tree::{self, DataTree, ExtendedTypes, LookupHint, Owner, PathHash, Vacancy, Znode, acl, path};
use crate::types::SessionId;

#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// `skipACL=yes`: all clients have all permissions.
    pub skip_acl: bool,
    /// Whether `digest` is allowed in ACLs and auth packets (`DigestAuthenticationProvider.enabled`).
    pub digest_scheme: bool,
    /// Whether `sasl` is allowed (`authProvider.*`, or a login).
    pub sasl_scheme: bool,
    /// Whether `x509` is allowed (`authProvider.*`).
    pub x509_scheme: bool,
    /// `enforceQuota`: refuse writes beyond hard limits of quotas, and log writes beyond any limit.
    pub enforce_quota: bool,
    /// `reconfigEnabled`. Only decides the error of a reconfiguration.
    pub reconfig: bool,
    /// Greatest length of a transaction. Apache's learners leave a leader that proposes more than twice
    /// `jute.maxbuffer`, and the next leader would have the transaction in its log.
    pub txn_bytes_max: usize,
    /// `multiRead.maxOps`: a multiRead of Apache's clients with more reads fails.
    pub multi_read_ops_max: u32,
    /// `multiRead.maxResponseBytes`: the same for the length of its reply.
    pub multi_read_reply_bytes_max: u32,
}

/// The path that calls the checks of a setData or create.
pub(super) enum Caller<'a> {
    /// It collects the exceeded limits of quotas, and logs them.
    General(&'a mut Vec<QuotaExceeded>),
    /// It gets no znode below `/zookeeper`, and gives up at a soft limit too.
    Fast,
}

/// The checks that a write has passed before it was ordered. If one has failed, [`prepare`] repeats it, because an
/// earlier check may decide the error.
#[derive(Clone, Copy, Default, Debug)]
pub struct Checked {
    /// The path has the form that its operation needs.
    pub path: bool,
    /// The write has no ACL, or one that is valid as it stands wherever the scheme `digest` is allowed.
    pub acl: bool,
}

/// Bytes before each part of a multi: type and length.
const PART_HEAD_BYTES: usize = 8;
/// Bytes of a transaction besides its parts: header, type, number of parts and digest.
const TXN_BYTES: usize = 48;
/// Most znodes that one part of a transaction deletes with a subtree. Other requests wait meanwhile, for about a
/// microsecond a znode. With more znodes, the request fails, and ClickHouse deletes them in several.
const DELETED_ZNODES_MAX: usize = 10_000;

impl Default for Rules {
    /// Apache's defaults.
    fn default() -> Rules {
        Rules {
            skip_acl: false,
            digest_scheme: true,
            sasl_scheme: false,
            x509_scheme: false,
            enforce_quota: false,
            reconfig: false,
            txn_bytes_max: 2 * JUTE_MAXBUFFER_DEFAULT,
            multi_read_ops_max: u32::MAX,
            multi_read_reply_bytes_max: u32::MAX,
        }
    }
}

impl Rules {
    /// The rules while a learner runs Apache 3.4, which accepts only 1 KiB more than `jute.maxbuffer`.
    pub fn for_apache_3_4(self) -> Rules {
        Rules { txn_bytes_max: self.txn_bytes_max.min(self.txn_bytes_max / 2 + 1024), ..self }
    }

    /// Checks for the permission `perm`. `skipACL` allows everything.
    #[inline]
    pub fn check_acl(&self, node: Znode<'_>, perm: i32, ids: &[Id]) -> Result<(), ErrorCode> {
        if self.skip_acl || node.acl().is_open() { Ok(()) } else { acl::check(node.acl(), perm, ids) }
    }

    /// If `changed` has the limits or the counts of a quota, checks the ACL of the quota's subtree.
    #[inline]
    fn check_quota_access(&self, head: &DataTree, changed: &str, ids: &[Id]) -> Result<(), ErrorCode> {
        let Some(subtree) = quota::subtree_of(changed) else { return Ok(()) };
        let (node, perm) = quota_access::required(head, subtree);
        self.check_acl(node, perm, ids)
    }

    /// Adds the length of a transaction, or of a part of one, to `taken`. Errors if that exceeds the limit.
    pub fn check_length(&self, txn: &Txn<'_>, taken: &mut usize) -> Result<(), ErrorCode> {
        *taken += PART_HEAD_BYTES + txn.record_bytes();
        if self.is_too_long(*taken) { Err(ErrorCode::MarshallingError) } else { Ok(()) }
    }

    /// Whether the parts of a transaction have `taken` more than the limit.
    pub fn is_too_long(&self, taken: usize) -> bool {
        taken + TXN_BYTES > self.txn_bytes_max
    }

    #[cold]
    pub fn warn_of_length(&self, session: SessionId) {
        tracing::warn!(
            "Refused a write of session {session}: its transaction would exceed {} bytes. Raise jute.maxbuffer",
            self.txn_bytes_max
        );
    }

    /// Like [`Rules::check_length`], for a whole transaction that is not a multi.
    #[inline]
    pub fn check_length_of_one(&self, txn: &Txn<'_>) -> Result<(), ErrorCode> {
        let (path, data) = match txn {
            Txn::SetData { path, data, .. } => (path, data),
            Txn::Create { path, data, acl, .. } if acl.is_open() => (path, data),
            txn => return self.check_length(txn, &mut 0),
        };
        if self.is_clearly_short(path, data.as_deref()) { Ok(()) } else { self.check_length(txn, &mut 0) }
    }

    /// Whether a setData, or a create with the open ACL, is so short that its bytes need not be counted.
    #[inline]
    pub fn is_clearly_short(&self, path: &str, data: Option<&[u8]>) -> bool {
        /// More than the other fields of these records need.
        const FIELDS_BYTES: usize = 64;
        // No character of a path needs twice its bytes.
        let bytes_max = 2 * path.len() + data.map_or(0, <[u8]>::len) + FIELDS_BYTES;
        PART_HEAD_BYTES + bytes_max + TXN_BYTES <= self.txn_bytes_max
    }

    /// Greatest length of a page of children. Java clients with the same `jute.maxbuffer` accept no longer reply.
    pub fn page_bytes_max(&self) -> usize {
        self.txn_bytes_max / 2
    }

    #[inline(always)]
    fn check_quota(
        &self,
        head: &DataTree,
        path: &str,
        before: Option<Znode<'_>>,
        data: Option<&[u8]>,
        mut caller: Caller<'_>,
    ) -> Result<(), ErrorCode> {
        if !self.enforce_quota {
            return Ok(());
        }
        for limit in head.exceeded_quotas(path, before.map(Znode::data_len), data.map_or(0, <[u8]>::len)) {
            let Caller::General(exceeded) = &mut caller else { return Err(ErrorCode::QuotaExceeded) };
            let hard = limit.hard;
            exceeded.push(limit);
            if hard {
                return Err(ErrorCode::QuotaExceeded);
            }
        }
        Ok(())
    }
}

/// Does the checks of a part of a multi that need neither the tree nor the client's identities.
#[inline]
pub fn check_form(part: &WriteOp<'_>) -> Checked {
    match part {
        WriteOp::Create { path, acl, .. } => {
            let fixed = fix_up_acl(acl.as_ref(), &[], &Rules::default()).ok();
            Checked { path: path::validate(path).is_ok(), acl: fixed.is_some() && fixed == *acl }
        }
        WriteOp::Delete { path, .. } | WriteOp::TryDelete { path, .. } => {
            Checked { path: check_path_shape(path).is_ok(), acl: true }
        }
        _ => Checked { path: false, acl: true },
    }
}

/// Turns one write into its transaction. The caller splits multis, and handles closes itself.
///
/// `exceeded` gets the hard and soft limits of quotas that the write exceeds. `found` may have precomputed hashes,
/// and gets what the transaction need not look for again.
///
/// Panics on `Multi`, `GetEphemerals` and `CloseSession`.
#[inline(always)]
pub fn prepare<'a>(
    head: &DataTree,
    op: WriteOp<'a>,
    checked: Checked,
    ids: &[Id],
    rules: &Rules,
    exceeded: &mut Vec<QuotaExceeded>,
    found: &mut LookupHint,
) -> Result<Txn<'a>, ErrorCode> {
    let validator = Validator { head, checked, ids, rules, exceeded, found };
    match op {
        WriteOp::Create { op, path, data, acl, flags, ttl_ms } => validator.create(op, path, data, acl, flags, ttl_ms),
        WriteOp::Delete { path, version } => validator.delete(path, version),
        WriteOp::SetData { path, data, version } => validator.set_data(path, data, version),
        WriteOp::SetAcl { path, acl, version, expected } => validator.set_acl(path, acl, version, expected.as_deref()),
        WriteOp::Check { path, version } => validator.check(path, version),
        // A standalone server has no members to change.
        WriteOp::Reconfig(_) if rules.reconfig => Err(ErrorCode::Unimplemented),
        WriteOp::Reconfig(_) => Err(ErrorCode::ReconfigDisabled),
        WriteOp::Configure(text) => {
            let node = head.get(tree::CONFIG).ok_or(ErrorCode::NoNode)?;
            rules.check_acl(node, perms::WRITE, ids)?;
            Ok(Txn::Reconfig { path: tree::CONFIG.into(), data: Some(text.into_bytes().into()), version: -1 })
        }
        WriteOp::Refused(code) => Err(code),
        WriteOp::CheckMissing { path, version } => validator.check_missing(path, version),
        WriteOp::CheckStat { path, version, stat } => {
            let check = WriteOp::Check { path: path.clone(), version };
            let txn = prepare_outlined(head, check, checked, ids, rules, exceeded, found)?;
            if !is_as_expected(&stat, &valid_node(head, &path, found.hash(head.tree(), &path))?.stat()) {
                return Err(ErrorCode::BadVersion);
            }
            Ok(txn)
        }
        WriteOp::Multi(_)
        | WriteOp::TryDelete { .. }
        | WriteOp::DeleteTree { .. }
        | WriteOp::KeeperFeatures(_)
        | WriteOp::GetEphemerals { .. }
        | WriteOp::CloseSession => unreachable!("these are taken apart"),
    }
}

/// The arguments of [`prepare`], with one method for each kind of write.
struct Validator<'v> {
    head: &'v DataTree,
    checked: Checked,
    ids: &'v [Id],
    rules: &'v Rules,
    exceeded: &'v mut Vec<QuotaExceeded>,
    found: &'v mut LookupHint,
}

impl Validator<'_> {
    #[inline(always)]
    fn create<'a>(
        self,
        op: OpCode,
        path: Cow<'a, str>,
        data: Option<Cow<'a, [u8]>>,
        acl: Option<AclList>,
        flags: i32,
        ttl_ms: i64,
    ) -> Result<Txn<'a>, ErrorCode> {
        let Validator { head, checked, ids, rules, .. } = self;
        let mode = CreateMode::from_wire(flags).ok_or(ErrorCode::BadArguments)?;
        check_ttl(head.extended_types(), mode, ttl_ms)?;
        let (path, acl, parent) = prepare_create(head, path, (*self.found, checked), acl, mode, ids, rules)?;
        rules.check_quota_access(head, &path, ids)?;
        let hash = self.found.hash(head.tree(), &path);
        let vacancy = check_child(head, parent, (&path, hash), data.as_deref(), rules, Caller::General(self.exceeded))?;
        if lacks_ttl(op, flags) || quota::is_unreadable_limit(&path, data.as_deref()) {
            return Err(ErrorCode::BadArguments);
        }
        *self.found = LookupHint::Vacant(vacancy);
        Ok(Txn::Create {
            path,
            data,
            acl,
            // The opcode, not the flag, makes a znode a container.
            kind: match op {
                OpCode::CreateContainer => CreateKind::Container,
                OpCode::CreateTtl => CreateKind::Ttl(ttl_ms),
                _ => CreateKind::Plain { ephemeral: mode.is_ephemeral() },
            },
            with_stat: !matches!(op, OpCode::Create | OpCode::CreateIfMissing),
            parent_cversion: parent.children_meta().cversion.wrapping_add(1),
        })
    }

    #[inline(always)]
    fn delete<'a>(self, path: Cow<'a, str>, version: i32) -> Result<Txn<'a>, ErrorCode> {
        let Validator { head, checked, ids, rules, .. } = self;
        if !checked.path {
            check_path_shape(&path)?;
        }
        let hash = self.found.hash(head.tree(), &path);
        let (parent, node) = parent_and_node(head, &path, hash)?;
        rules.check_acl(parent, perms::DELETE, ids)?;
        let node = node.ok_or(ErrorCode::NoNode)?;
        rules.check_quota_access(head, &path, ids)?;
        check_version(version, node.version())?;
        if node.child_count() > 0 {
            return Err(ErrorCode::NotEmpty);
        }
        *self.found = LookupHint::Znode(node.id(), hash);
        Ok(Txn::Delete { path, by_server: false })
    }

    #[inline(always)]
    fn set_data<'a>(self, path: Cow<'a, str>, data: Option<Cow<'a, [u8]>>, version: i32) -> Result<Txn<'a>, ErrorCode> {
        let Validator { head, ids, rules, .. } = self;
        let hash = self.found.hash(head.tree(), &path);
        let node = valid_node(head, &path, hash)?;
        rules.check_quota_access(head, &path, ids)?;
        check_set_data(head, node, &path, data.as_deref(), ids, rules, Caller::General(self.exceeded))?;
        let version = check_version(version, node.version())?;
        *self.found = LookupHint::Znode(node.id(), hash);
        Ok(Txn::SetData { path, data, version })
    }

    #[inline(always)]
    fn set_acl<'a>(
        self,
        path: Cow<'a, str>,
        acl: Option<AclList>,
        version: i32,
        expected: Option<&Stat>,
    ) -> Result<Txn<'a>, ErrorCode> {
        let Validator { head, ids, rules, .. } = self;
        path::validate(&path).map_err(|_| ErrorCode::BadArguments)?;
        let acl = fix_up_acl(acl.as_ref(), ids, rules)?;
        let node = head.get(&path).ok_or(ErrorCode::NoNode)?;
        rules.check_acl(node, perms::ADMIN, ids)?;
        rules.check_quota_access(head, &path, ids)?;
        if let Some(expected) = expected {
            rules.check_acl(node, perms::READ, ids)?;
            if !is_as_expected(expected, &node.stat()) {
                return Err(ErrorCode::BadVersion);
            }
        }
        let version = check_version(version, node.meta().aversion)?;
        Ok(Txn::SetAcl { path, acl, version })
    }

    #[inline(always)]
    fn check<'a>(self, path: Cow<'a, str>, version: i32) -> Result<Txn<'a>, ErrorCode> {
        let Validator { head, ids, rules, .. } = self;
        let node = valid_node(head, &path, self.found.hash(head.tree(), &path))?;
        rules.check_acl(node, perms::READ, ids)?;
        // Apache logs the next version, which nothing reads.
        let version = check_version(version, node.version())?;
        Ok(Txn::Check { path, version })
    }

    #[inline(always)]
    fn check_missing<'a>(self, path: Cow<'a, str>, version: i32) -> Result<Txn<'a>, ErrorCode> {
        let Validator { head, ids, rules, .. } = self;
        path::validate(&path).map_err(|_| ErrorCode::BadArguments)?;
        if let Some(node) = head.tree().lookup(&path, self.found.hash(head.tree(), &path)) {
            rules.check_acl(node, perms::READ, ids)?;
            if check_version(version, node.meta().version).is_ok() {
                return Err(ErrorCode::NodeExists);
            }
        }
        Ok(Txn::Check { path, version })
    }
}

/// The one copy of [`prepare`] for the requests of ClickHouse's Keeper.
#[inline(never)]
fn prepare_outlined<'a>(
    head: &DataTree,
    op: WriteOp<'a>,
    checked: Checked,
    ids: &[Id],
    rules: &Rules,
    exceeded: &mut Vec<QuotaExceeded>,
    found: &mut LookupHint,
) -> Result<Txn<'a>, ErrorCode> {
    prepare(head, op, checked, ids, rules, exceeded, found)
}

/// Turns a part of a multi into its changes, and adds them to `txns`. `bytes` is the length of the whole transaction so
/// far, or `None` if it cannot reach the limit. Returns the hint for the first change.
///
/// Each part becomes one change, except for those that delete: they may find nothing to do, or a whole subtree.
#[inline(always)]
pub fn prepare_part<'a>(
    head: &DataTree,
    part: WriteOp<'a>,
    (mut found, checked, bytes): (LookupHint, Checked, Option<&mut usize>),
    ids: &[Id],
    rules: &Rules,
    exceeded: &mut Vec<QuotaExceeded>,
    txns: &mut Vec<Txn<'a>>,
) -> Result<LookupHint, ErrorCode> {
    let txn = match part {
        WriteOp::DeleteTree { path, znodes_max } => {
            let before = txns.len();
            prepare_delete_tree(head, &path, znodes_max, ids, rules, txns)?;
            let Some(bytes) = bytes else { return Ok(LookupHint::Unknown) };
            *bytes += txns[before..].iter().map(|txn| PART_HEAD_BYTES + txn.record_bytes()).sum::<usize>();
            // Clients know what to do if there are too many znodes.
            return if rules.is_too_long(*bytes) { Err(ErrorCode::NotEmpty) } else { Ok(LookupHint::Unknown) };
        }
        WriteOp::TryDelete { path, version } => {
            let delete = WriteOp::Delete { path, version };
            match prepare_outlined(head, delete, checked, ids, rules, exceeded, &mut found) {
                Err(ErrorCode::NoNode | ErrorCode::BadVersion | ErrorCode::NotEmpty) => return Ok(found),
                txn => txn?,
            }
        }
        WriteOp::Create { op: OpCode::CreateIfMissing, ref path, flags, .. } => {
            if !matches!(CreateMode::from_wire(flags), Some(CreateMode::Persistent | CreateMode::Ephemeral)) {
                return Err(ErrorCode::BadArguments);
            }
            match prepare_outlined(head, part.clone(), checked, ids, rules, exceeded, &mut found) {
                // Each part needs a change for its result, and this one changes nothing.
                Err(ErrorCode::NodeExists) => Txn::Check { path: path.clone(), version: -1 },
                // ClickHouse sends this for every ancestor, also below a protected root. `exists` reveals as much.
                Err(ErrorCode::NoAuth) if head.get(path).is_some() => Txn::Check { path: path.clone(), version: -1 },
                txn => txn?,
            }
        }
        part => prepare(head, part, checked, ids, rules, exceeded, &mut found)?,
    };
    if let Some(bytes) = bytes {
        rules.check_length(&txn, bytes)?;
    }
    txns.push(txn);
    Ok(found)
}

/// Deletes a znode after everything below it, because that is the order in which clients can do it. Needs the same
/// permissions.
fn prepare_delete_tree(
    head: &DataTree,
    path: &str,
    znodes_max: u32,
    ids: &[Id],
    rules: &Rules,
    txns: &mut Vec<Txn<'_>>,
) -> Result<(), ErrorCode> {
    check_path_shape(path)?;
    let (parent, top) = match parent_and_node(head, path, head.tree().hash(path.as_bytes())) {
        Err(ErrorCode::NoNode) => return Ok(()),
        found => found?,
    };
    rules.check_acl(parent, perms::DELETE, ids)?;
    let Some(top) = top else { return Ok(()) };
    let znodes = 1 + top.descendant_count();
    if znodes > (znodes_max as usize).min(DELETED_ZNODES_MAX) {
        return Err(ErrorCode::NotEmpty);
    }
    let first = txns.len();
    let mut open = vec![(path.to_owned(), top)];
    let mut bytes = 0;
    while let Some((path, node)) = open.pop() {
        if node.child_count() > 0 {
            rules.check_acl(node, perms::DELETE, ids)?;
        }
        if is_limit_without_path(&path) {
            return Err(ErrorCode::BadArguments);
        }
        rules.check_quota_access(head, &path, ids)?;
        for child in node.children() {
            open.push((format!("{path}/{}", String::from_utf8_lossy(child.name())), child));
        }
        bytes += PART_HEAD_BYTES + path.len();
        if bytes > DELETED_TREE_BYTES_MAX {
            return Err(ErrorCode::NotEmpty);
        }
        txns.push(Txn::Delete { path: path.into(), by_server: false });
    }
    // Each znode came before those below it.
    txns[first..].reverse();
    Ok(())
}

/// Whether each field that the client has given is that of the znode. -1 matches any.
fn is_as_expected(expected: &Stat, found: &Stat) -> bool {
    let fields = |stat: &Stat| {
        let &Stat { czxid, mzxid, ctime_ms, mtime_ms, version, cversion, aversion, .. } = stat;
        let &Stat { ephemeral_owner, data_length, num_children, pzxid, .. } = stat;
        let counts = [version, cversion, aversion, data_length, num_children].map(i64::from);
        [czxid, mzxid, ctime_ms, mtime_ms, ephemeral_owner, pzxid].into_iter().chain(counts)
    };
    fields(expected).zip(fields(found)).all(|(expected, found)| expected == -1 || expected == found)
}

/// Checks a time to live for a create mode (`EphemeralType.validateTTL`).
fn check_ttl(types: ExtendedTypes, mode: CreateMode, ttl_ms: i64) -> Result<(), ErrorCode> {
    match mode.is_ttl() {
        true if types == ExtendedTypes::Off => Err(ErrorCode::Unimplemented),
        true if (1..=Owner::TTL_MS_MAX).contains(&ttl_ms) => Ok(()),
        false if ttl_ms < 0 => Ok(()),
        _ => Err(ErrorCode::BadArguments),
    }
}

/// The deletion of a container or an expired znode by the server, if it is still due.
pub fn prepare_delete_container<'a>(head: &DataTree, path: &'a str) -> Result<Txn<'a>, ErrorCode> {
    let (_, node) = parent_and_node(head, path, head.tree().hash(path.as_bytes()))?;
    let node = node.ok_or(ErrorCode::NoNode)?;
    if node.child_count() > 0 {
        return Err(ErrorCode::NotEmpty);
    }
    if node.is_ephemeral() {
        return Err(ErrorCode::BadVersion);
    }
    Ok(Txn::Delete { path: path.into(), by_server: true })
}

#[inline(always)]
fn prepare_create<'a, 'head>(
    head: &'head DataTree,
    requested: Cow<'a, str>,
    (hint, checked): (LookupHint, Checked),
    acl: Option<AclList>,
    mode: CreateMode,
    ids: &[Id],
    rules: &Rules,
) -> Result<(Cow<'a, str>, AclList, Znode<'head>), ErrorCode> {
    let no_parent = || if requested == NO_PATH { ErrorCode::MarshallingError } else { ErrorCode::BadArguments };
    let (parent_path, _) = path::split(&requested).ok_or_else(no_parent)?;
    let is_valid = checked.path || path::validate(&requested).is_ok();
    if !is_valid && requested.contains('\0') {
        return Err(ErrorCode::BadArguments);
    }
    let acl = match acl {
        Some(acl) if checked.acl && rules.digest_scheme => acl,
        acl => fix_up_acl(acl.as_ref(), ids, rules)?,
    };
    let parent = check_parent(head, parent_path, hint, ids, rules)?;
    let path = if mode.is_sequential() {
        with_sequence(&requested, parent.children_meta().cversion).into()
    } else {
        requested
    };
    // A sequence number keeps a path valid, and may make it so.
    if !is_valid && path::validate(&path).is_err() || is_limit_without_path(&path) {
        return Err(ErrorCode::BadArguments);
    }
    Ok((path, acl, parent))
}

/// Appends the number like Java's `%010d`, for which a minus sign is one of the ten characters. The formatter of the
/// standard library would take as long as a lookup of two znodes.
fn with_sequence(prefix: &str, number: i32) -> String {
    let mut text = *b"-0000000000";
    let mut rest = number.unsigned_abs();
    for digit in text[1..].iter_mut().rev() {
        *digit += (rest % 10) as u8;
        rest /= 10;
    }
    let has_eleven = number < 0 && text[1] != b'0';
    if number < 0 && !has_eleven {
        text[1] = b'-';
    }
    [prefix, str::from_utf8(&text[usize::from(!has_eleven)..]).expect("it is ASCII")].concat()
}

/// The checks of a create before its sequence number is known.
#[inline(always)]
pub(super) fn check_parent<'a>(
    head: &'a DataTree,
    path: &str,
    of_child: LookupHint,
    ids: &[Id],
    rules: &Rules,
) -> Result<Znode<'a>, ErrorCode> {
    let parent = of_child.parent(head.tree(), path).ok_or(ErrorCode::NoNode)?;
    rules.check_acl(parent, perms::CREATE, ids).map(|()| parent)
}

/// The checks of a create with its final path.
#[inline(always)]
pub(super) fn check_child(
    head: &DataTree,
    parent: Znode<'_>,
    (path, hash): (&str, PathHash),
    data: Option<&[u8]>,
    rules: &Rules,
    caller: Caller<'_>,
) -> Result<Vacancy, ErrorCode> {
    let vacancy = head.tree().vacancy(parent, path, hash).ok_or(ErrorCode::NodeExists)?;
    if parent.is_ephemeral() {
        return Err(ErrorCode::NoChildrenForEphemerals);
    }
    rules.check_quota(head, path, None, data, caller).map(|()| vacancy)
}

/// The checks of a setData before that of its version.
#[inline(always)]
pub(super) fn check_set_data(
    head: &DataTree,
    node: Znode<'_>,
    path: &str,
    data: Option<&[u8]>,
    ids: &[Id],
    rules: &Rules,
    caller: Caller<'_>,
) -> Result<(), ErrorCode> {
    rules.check_acl(node, perms::WRITE, ids)?;
    if matches!(caller, Caller::General(_))
        && (quota::is_unreadable_count(path, data) || quota::is_unreadable_limit(path, data))
    {
        return Err(ErrorCode::BadArguments);
    }
    rules.check_quota(head, path, Some(node), data, caller)
}

/// Whether Apache's leader accepts this write, and its servers then end. Learners must not forward it.
pub fn crashes_apache(op: &WriteOp<'_>) -> bool {
    match op {
        WriteOp::Create { op, path, flags, .. } => lacks_ttl(*op, *flags) || is_limit_without_path(path),
        WriteOp::Delete { path, .. } => is_limit_without_path(path),
        WriteOp::SetData { path, data, .. } => quota::is_unreadable_count(path, data.as_deref()),
        WriteOp::Multi(parts) => parts.iter().any(crashes_apache),
        _ => false,
    }
}

/// Whether Apache's servers before 3.7 cannot survive this write. A leader cannot tell them from later releases.
pub fn crashes_apache_before_3_7(op: &WriteOp<'_>) -> bool {
    match op {
        WriteOp::Create { path, data, .. } => quota::is_unreadable_before_3_7(path, data.as_deref(), true),
        WriteOp::SetData { path, data, .. } => quota::is_unreadable_before_3_7(path, data.as_deref(), false),
        WriteOp::Multi(parts) => parts.iter().any(crashes_apache_before_3_7),
        _ => false,
    }
}

/// Whether `createTTL` has the flags of another kind of znode. The owner would encode a time to live without a time.
fn lacks_ttl(op: OpCode, flags: i32) -> bool {
    op == OpCode::CreateTtl && CreateMode::from_wire(flags).is_some_and(|mode| !mode.is_ttl())
}

/// Whether Apache's servers end when this znode is created, deleted or loaded, because they take it for the limits of a
/// quota without a path. They cut the path at the first `/zookeeper_limits`, also in a longer name
/// (`DataTree.traverseNode`). And they cut the length of `/zookeeper/quota` off any parent that begins with
/// `/zookeeper` (`DataTree.deleteNode`), and then ignore blank names (`PathTrie.split`).
fn is_limit_without_path(path: &str) -> bool {
    const LIMITS: &str = "/zookeeper_limits";
    let Some(parent) = path.strip_suffix(LIMITS) else { return false };
    let mut quota_path = parent.chars().skip(tree::QUOTA.len());
    let is_blank = parent.starts_with(tree::ZOOKEEPER) && quota_path.all(|c| matches!(c, '/' | ' '));
    is_blank || path.strip_prefix(tree::QUOTA).is_some_and(|rest| rest.starts_with(LIMITS))
}

/// The paths that delete refuses. Other invalid ones simply do not exist.
fn check_path_shape(path: &str) -> Result<(), ErrorCode> {
    let reserved = matches!(path, "/" | tree::ZOOKEEPER | tree::QUOTA | tree::CONFIG);
    // Without a branch for each byte, the compiler vectorises the search.
    let has_nul = path.bytes().fold(false, |found, byte| found | (byte == 0));
    let is_valid = (path.starts_with('/') || path.contains('/')) && !has_nul && !is_limit_without_path(path);
    if reserved || !is_valid { Err(ErrorCode::BadArguments) } else { Ok(()) }
}

fn valid_node<'a>(head: &'a DataTree, path: &str, hash: PathHash) -> Result<Znode<'a>, ErrorCode> {
    match head.tree().lookup(path, hash) {
        // The paths of all znodes are valid. Only the root also has the empty one.
        Some(node) if !path.is_empty() => Ok(node),
        _ => Err(path::validate(path).map_or(ErrorCode::BadArguments, |()| ErrorCode::NoNode)),
    }
}

fn parent_and_node<'a>(
    head: &'a DataTree,
    path: &str,
    hash: PathHash,
) -> Result<(Znode<'a>, Option<Znode<'a>>), ErrorCode> {
    if let Some(node) = head.tree().lookup(path, hash)
        && let Some(parent) = node.parent()
    {
        return Ok((parent, Some(node)));
    }
    let (parent, _) = path::split(path).ok_or(ErrorCode::BadArguments)?;
    Ok((head.get(parent).ok_or(ErrorCode::NoNode)?, None))
}

/// The new version. -1 matches any, so no znode gets it: as in Apache 3.10, 0 follows -2.
pub(super) fn check_version(expected: i32, found: i32) -> Result<i32, ErrorCode> {
    if expected != -1 && expected != found {
        return Err(ErrorCode::BadVersion);
    }
    Ok(if found == -2 { 0 } else { found.wrapping_add(1) })
}

/// Replaces `auth` entries by the client's identities, removes duplicates, and refuses entries that no scheme can match
/// (`PrepRequestProcessor.fixupACL`).
fn fix_up_acl(requested: Option<&AclList>, ids: &[Id], rules: &Rules) -> Result<AclList, ErrorCode> {
    let list = requested.ok_or(ErrorCode::InvalidAcl)?;
    let Some(entries) = list.entries() else { return Ok(AclList::OPEN) };
    let ids_bytes: usize = ids.iter().map(|id| id.id.len()).sum();
    let auths = entries.iter().filter(|entry| entry.id.scheme == "auth").count();
    if entries.is_empty() || auths * ids_bytes > rules.txn_bytes_max {
        return Err(ErrorCode::InvalidAcl);
    }
    let authenticated = || ids.iter().filter(|id| matches!(id.scheme.as_str(), "digest" | "sasl" | "x509"));
    for entry in entries {
        match (entry.id.scheme.as_str(), entry.id.id.as_str()) {
            ("world", "anyone") => {}
            ("auth", _) if authenticated().next().is_some() => {}
            // Apache fails to handle this, with the same error.
            ("world" | "digest" | "ip", Id::ABSENT) => return Err(ErrorCode::MarshallingError),
            ("sasl", Id::ABSENT) if rules.sasl_scheme => return Err(ErrorCode::MarshallingError),
            ("x509", Id::ABSENT) if rules.x509_scheme => return Err(ErrorCode::MarshallingError),
            ("digest", id) if rules.digest_scheme && is_digest_id(id) => {}
            ("ip", id) if acl::is_valid_ip(id) => {}
            ("sasl", id) if rules.sasl_scheme && principal::is_valid(id) => {}
            // Compared as text: another spelling of the same name is another id.
            ("x509", id) if rules.x509_scheme && distinguished_name::is_valid(id) => {}
            _ => return Err(ErrorCode::InvalidAcl),
        }
    }
    let distinct = || {
        let mut seen = BTreeSet::new();
        entries.iter().filter(move |entry| entries.len() == 1 || seen.insert(*entry))
    };
    if auths == 0 && distinct().count() == entries.len() {
        return Ok(list.clone());
    }
    let mut fixed = Vec::with_capacity(entries.len());
    for entry in distinct() {
        match entry.id.scheme.as_str() {
            "auth" => fixed.extend(authenticated().map(|id| Acl { perms: entry.perms, id: id.clone() })),
            _ => fixed.push(entry.clone()),
        }
    }
    Ok(AclList::new(fixed))
}

/// Whether the id has two parts around a colon. Like Java's `split(":")`, ignores empty parts at the end.
fn is_digest_id(id: &str) -> bool {
    id.trim_end_matches(':').split(':').count() == 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::txn::TxnHeader;
    use crate::types::{SessionId, WallMs, Zxid};

    #[test]
    fn versions_wrap_around_without_the_one_that_matches_any() {
        for (found, next) in [(0, 1), (i32::MAX, i32::MIN), (-3, -2), (-2, 0), (-1, 0)] {
            assert_eq!(check_version(found, found), Ok(next));
        }
    }

    #[test]
    fn sequence_numbers_have_ten_characters_or_more() {
        for number in [0, 7, 1_234_567_890, i32::MAX, -1, -999_999_999, -1_000_000_000, i32::MIN] {
            assert_eq!(with_sequence("/a-", number), format!("/a-{number:010}"));
        }
    }

    #[test]
    fn limits_of_an_empty_path_are_refused() {
        let create = |head: &DataTree, path: &str| {
            let mode = CreateMode::Persistent;
            prepare_create(head, path.into(), Default::default(), Some(AclList::OPEN), mode, &[], &Rules::default())
                .map(drop)
        };
        let mut head = DataTree::new();
        for (zxid, (name, expected)) in (1..).zip([
            ("zookeeper_limits", Err(ErrorCode::BadArguments)),
            ("zookeeper_stats", Ok(())),
            ("zookeeper_limits2", Ok(())),
            ("zookeeper_limits2/zookeeper_limits", Err(ErrorCode::BadArguments)),
            ("a", Ok(())),
            ("a/zookeeper_limits", Ok(())),
        ]) {
            let path = format!("{}/{name}", tree::QUOTA);
            assert_eq!(create(&head, &path), expected, "{path}");
            let flags = CreateMode::Persistent as i32;
            let op = |op| WriteOp::Create { op, path: path.as_str().into(), data: None, acl: None, flags, ttl_ms: 1 };
            assert_eq!(crashes_apache(&WriteOp::Multi(vec![op(OpCode::Create)])), expected.is_err());
            assert!(crashes_apache(&op(OpCode::CreateTtl)), "it has no time to live");
            let txn = Txn::Create {
                path: path.into(),
                data: None,
                acl: AclList::OPEN,
                kind: CreateKind::Plain { ephemeral: false },
                with_stat: false,
                parent_cversion: -1,
            };
            if expected.is_ok() {
                let header = TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(zxid), time: WallMs(1) };
                head.apply(&header, &txn);
            }
        }
    }

    /// Apache's followers end when a leader proposes these.
    #[test]
    fn writes_that_end_apaches_servers_are_refused() {
        let mut head = DataTree::new();
        let header = |zxid| TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(zxid), time: WallMs(1) };
        let stats = "/zookeeper/quota/q/zookeeper_stats";
        for (zxid, path) in (1..).zip(["/zookeeper/quota/q".into(), stats.into()]) {
            let acl = AclList::OPEN;
            let kind = CreateKind::Plain { ephemeral: false };
            let txn = Txn::Create { path, data: None, acl, kind, with_stat: false, parent_cversion: -1 };
            head.apply(&header(zxid), &txn);
        }
        let refused = |op: WriteOp<'_>| {
            let rules = Rules::default();
            let result =
                prepare(&head, op.clone(), Checked::default(), &[], &rules, &mut Vec::new(), &mut LookupHint::Unknown);
            let is_refused = result == Err(ErrorCode::BadArguments);
            assert_eq!(crashes_apache(&WriteOp::Multi(vec![op])), is_refused);
            is_refused
        };
        let set = |path: &'static str, data: Option<&'static str>| WriteOp::SetData {
            path: path.into(),
            data: data.map(|text| text.as_bytes().into()),
            version: -1,
        };
        assert!(refused(set(stats, Some("none"))) && refused(set(stats, None)));
        assert!(!refused(set(stats, Some("count=1,bytes=2"))) && !refused(set("/zookeeper", None)));
        for (limits, is_readable, is_readable_before_3_7) in [
            ("count=1,bytes=-1=;byteHardLimit=5", true, true),
            ("count=10", true, false),
            ("count=3000000000,bytes=1", true, false),
            ("count=1,bytes=1,writesPerSecond=1", true, false),
            ("count=x,bytes=1", false, false),
        ] {
            let path = "/zookeeper/quota/q/zookeeper_limits".into();
            let data = Some(limits.as_bytes().into());
            let op = WriteOp::Create { op: OpCode::Create, path, data, acl: Some(AclList::OPEN), flags: 0, ttl_ms: -1 };
            for op in [op.clone(), set(stats, Some(limits))] {
                assert_eq!(crashes_apache_before_3_7(&WriteOp::Multi(vec![op])), !is_readable_before_3_7, "{limits}");
            }
            let result = prepare(
                &head,
                op,
                Checked::default(),
                &[],
                &Rules::default(),
                &mut Vec::new(),
                &mut LookupHint::Unknown,
            );
            assert_eq!(result.is_ok(), is_readable, "{limits}");
        }
        for parent in ["/zookeeper", "/zookeeper2", "/zookeeper/a", "/zookeeper/quota", "/zookeeper/quota/ "] {
            let path = format!("{parent}/zookeeper_limits").into();
            assert!(refused(WriteOp::Delete { path, version: -1 }), "{parent}");
        }
        assert!(!refused(WriteOp::Delete { path: "/zookeeper/quota/q/zookeeper_limits".into(), version: -1 }));
    }

    #[test]
    fn which_digest_ids_are_valid() {
        assert!(is_digest_id("a:b") && is_digest_id(":b") && is_digest_id("a:b:"));
        assert!(!is_digest_id("a:") && !is_digest_id("a") && !is_digest_id("a:b:c") && !is_digest_id(""));
    }
}

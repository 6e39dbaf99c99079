//! Whole subtrees: to copy and to move them, to export them as JSON, and to create them again.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ringkeeper_core::jute::Write as _;
use ringkeeper_core::proto::ErrorCode;
use ringkeeper_core::proto::client::{AclList, perms};
use ringkeeper_core::proto::op::{MultiHeader, OpCode};
use ringkeeper_core::proto::txn::CreateKind;
use ringkeeper_core::tree::path::is_within;
use ringkeeper_core::tree::{OwnerKind, Tree, Znode, acl};
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::offline::subtree::{self as json_lines, FILLER, FILLERS_MAX, NOT_PRESERVED};
use serde_json::json;
use tokio::sync::OwnedSemaphorePermit;

use super::guard::Viewer;
use super::{ApiResult, Console, Refusal, parameter, path_of, znodes};
use crate::admin::commands::object;
use crate::admin::http::{HttpRequest as Request, HttpResponse};
use crate::control::in_process_client::Write;

/// Znodes that are created, copied or moved at once, and the size of their paths and data.
pub(super) const ZNODES_MAX: usize = 10_000;
pub(super) const BYTES_MAX: usize = 64 << 20;
/// Bytes of an export. The server has it in memory until the browser has taken it.
const EXPORT_BYTES_MAX: usize = 64 << 20;
/// Exports of more than [`LONG_EXPORT_BYTES`] that are in memory at a time. Further ones are refused.
pub(super) const LONG_EXPORTS_MAX: usize = 2;
const LONG_EXPORT_BYTES: usize = 1 << 20;
/// Bytes of one multi that raises a counter. Other writes wait for it.
const FILLER_BYTES_MAX: usize = 256 << 10;
/// Znodes that belong to the server.
const RESERVED: &str = "/zookeeper";

/// A znode with all that a new creation needs.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct SavedZnode {
    pub data: Option<Bytes>,
    pub acl: AclList,
    pub kind: CreateKind,
    /// The counter of sequential names: the number of children that were ever created below it.
    pub counter: i32,
}

/// Why not all znodes were created: the error of the server, `None` without a reply, and how many were.
pub(super) struct PartialCreate {
    pub code: Option<i32>,
    pub created: usize,
}

impl PartialCreate {
    /// Explains the error. `missing` is the text for a parent that does not exist.
    pub fn explain(&self, missing: &str) -> String {
        match self.code {
            Some(code) if code == ErrorCode::NoAuth.code() => {
                "An ACL does not let you create these znodes. Log in as the super user.".to_owned()
            }
            Some(code) if code == ErrorCode::NoNode.code() => missing.to_owned(),
            Some(code) if code == ErrorCode::NodeExists.code() => "There is a znode in this place already.".to_owned(),
            Some(code) if code == ErrorCode::NoChildrenForEphemerals.code() => {
                "An ephemeral znode cannot have children.".to_owned()
            }
            Some(code) if code == ErrorCode::QuotaExceeded.code() => "A quota is used up.".to_owned(),
            Some(code) => format!("The server refuses it with error {code}."),
            None => "The server accepts no writes now. See Ensemble.".to_owned(),
        }
    }
}

fn put_header(out: &mut Vec<u8>, op: OpCode) {
    MultiHeader { op: op as i32, done: false, err: -1 }.encode(out);
}

/// The part of a multi that creates a znode as it was.
fn put_create(out: &mut Vec<u8>, path: &str, saved: &SavedZnode) {
    let (op, flags) = match saved.kind {
        CreateKind::Plain { .. } => (OpCode::Create, 0),
        CreateKind::Container => (OpCode::CreateContainer, 4),
        CreateKind::Ttl(_) => (OpCode::CreateTtl, 5),
    };
    put_header(out, op);
    out.put_string(path);
    out.put_buffer(saved.data.as_deref());
    saved.acl.encode(out);
    out.put_int(flags);
    if let CreateKind::Ttl(ms) = saved.kind {
        out.put_long(ms);
    }
}

fn put_delete(out: &mut Vec<u8>, path: &str, version: i32) {
    put_header(out, OpCode::Delete);
    out.put_string(path);
    out.put_int(version);
}

fn multi(mut body: Vec<u8>) -> Write {
    MultiHeader::END.encode(&mut body);
    Write { op: OpCode::Multi, body }
}

/// A subtree in one version of the tree, without ephemerals.
struct SubtreeCopy {
    /// By the path below the first znode, so that parents come first. With the version of the data.
    znodes: BTreeMap<String, (SavedZnode, i32)>,
    ephemerals: usize,
}

impl SubtreeCopy {
    /// Refuses to copy or move ephemerals.
    fn check(&self, path: &str, moves: bool) -> Result<(), Refusal> {
        let SubtreeCopy { znodes, ephemerals } = self;
        if znodes.is_empty() {
            return Err(Refusal(409, format!("{path} is ephemeral: it belongs to the session that has created it.")));
        }
        if moves && *ephemerals > 0 {
            let why = format!(
                "Clients have ephemeral znodes below {path} ({ephemerals}), which cannot move. Stop these clients, or make a copy."
            );
            return Err(Refusal(409, why));
        }
        Ok(())
    }
}

fn check_destination(tree: &Tree, path: &str, to: &str, moves: bool) -> Result<(), Refusal> {
    if !to.starts_with('/') || to.len() < 2 {
        return Err(Refusal::bad("The new path must begin with / and have a name."));
    }
    if path == "/" || is_within(path, RESERVED) {
        return Err(Refusal::bad(format!("{path} belongs to the server. Choose a znode below it.")));
    }
    if tree.get(to).is_some() {
        return Err(Refusal(409, format!("{to} exists already. Choose another path.")));
    }
    if moves && is_within(to, path) {
        return Err(Refusal::bad(format!("{path} cannot move below itself.")));
    }
    Ok(())
}

/// Calls `visit` for a znode and all below it, each with its path below the first, parents first and by name. Leaves
/// out ephemerals, and below the root the znodes of the server. Returns the number of ephemerals.
fn each_below(
    viewer: &Viewer,
    root: &str,
    znode: Znode<'_>,
    mut visit: impl FnMut(&str, Znode<'_>) -> Result<(), Refusal>,
) -> Result<usize, Refusal> {
    let root = root.trim_end_matches('/');
    let mut ephemerals = 0;
    let mut open = vec![(String::new(), znode)];
    while let Some((below, znode)) = open.pop() {
        let path = format!("{root}{below}");
        if is_within(&path, RESERVED) && !is_within(root, RESERVED) {
            continue;
        }
        if !viewer.may_read(znode) {
            return Err(Refusal(403, format!("The ACL of {path} does not let you read it.")));
        }
        if matches!(znode.meta().owner.kind(ringkeeper_core::tree::ExtendedTypes::On), OwnerKind::Session(_)) {
            ephemerals += 1;
            continue;
        }
        visit(&below, znode)?;
        let mut children: Vec<_> = znode.unsorted_children().collect();
        // The last one is visited first.
        children.sort_unstable_by(|a, b| b.name().cmp(a.name()));
        open.extend(
            children.into_iter().map(|child| (format!("{below}/{}", String::from_utf8_lossy(child.name())), child)),
        );
    }
    Ok(ephemerals)
}

/// The text of an export, which keeps its permit until it is sent.
struct Export {
    text: String,
    _permit: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Export {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

fn too_large(path: &str) -> Refusal {
    let why = format!(
        "{path} has more than {ZNODES_MAX} znodes or {} MiB with all below it. Use `export` and `import` of ringkeeper-cli.",
        BYTES_MAX >> 20
    );
    Refusal(413, why)
}

fn read_subtree(viewer: &Viewer, path: &str, znode: Znode<'_>) -> Result<SubtreeCopy, Refusal> {
    let mut znodes = BTreeMap::new();
    let mut bytes = 0;
    let ephemerals = each_below(viewer, path, znode, |below, znode| {
        bytes += below.len() + znode.data_len();
        if znodes.len() == ZNODES_MAX || bytes > BYTES_MAX {
            return Err(too_large(path));
        }
        let kind = match znode.meta().owner.kind(ringkeeper_core::tree::ExtendedTypes::On) {
            OwnerKind::Container => CreateKind::Container,
            OwnerKind::Ttl(ms) => CreateKind::Ttl(ms),
            OwnerKind::None | OwnerKind::Session(_) => CreateKind::Plain { ephemeral: false },
        };
        let data = znode.data().map(Bytes::copy_from_slice);
        let saved = SavedZnode { data, acl: znode.acl().clone(), kind, counter: znode.meta().cversion };
        znodes.insert(below.to_owned(), (saved, znode.stat().version));
        Ok(())
    })?;
    Ok(SubtreeCopy { znodes, ephemerals })
}

impl Console {
    /// Creates znodes, parents first, in as few requests as `jute.maxbuffer` allows. Returns the last transaction.
    pub(super) fn create_all<'a>(
        &self,
        viewer: &Viewer,
        request: &Request,
        znodes: impl Iterator<Item = (String, &'a SavedZnode)>,
    ) -> Result<Zxid, PartialCreate> {
        let bytes_max = self.config.max_buffer_bytes as usize;
        let mut created = 0;
        let mut last = Zxid::ZERO;
        let mut rest = znodes.peekable();
        while rest.peek().is_some() {
            let mut body = Vec::new();
            let mut count = 0;
            while let Some((path, saved)) = rest.peek() {
                let mut part = Vec::new();
                put_create(&mut part, path, saved);
                // One that is too large alone is refused by the server.
                if count > 0 && body.len() + part.len() > bytes_max / 2 {
                    break;
                }
                body.extend(part);
                count += 1;
                rest.next();
            }
            match self.control.write(request.client.ip, viewer.logins(), &multi(body)) {
                Ok(reply) if reply.err == ErrorCode::Ok.code() => {
                    created += count;
                    last = reply.zxid;
                }
                failed => return Err(PartialCreate { code: failed.ok().map(|reply| reply.err), created }),
            }
        }
        Ok(last)
    }

    /// Raises the counters of sequential names of znodes that were just created, the lowest first. Returns what the
    /// viewer must know: what no copy keeps, and each counter that stays too low.
    pub(super) fn restore_counters<'a>(
        &self,
        viewer: &Viewer,
        request: &Request,
        znodes: impl Iterator<Item = (String, &'a SavedZnode)>,
    ) -> Vec<String> {
        // By path: the counter, and what it lacks after the creation of the children.
        let mut counters: BTreeMap<String, (u32, u32)> = BTreeMap::new();
        for (path, saved) in znodes {
            if let Some((_, missing)) = path.rsplit_once('/').and_then(|(parent, _)| counters.get_mut(parent)) {
                *missing = missing.saturating_sub(1);
            }
            counters.insert(path, (saved.counter.cast_unsigned(), saved.counter.cast_unsigned()));
        }
        let mut counters: Vec<_> = counters.into_iter().filter(|(_, (_, missing))| *missing > 0).collect();
        counters.sort_by_key(|(_, (_, missing))| *missing);
        let mut budget = FILLERS_MAX;
        let warnings = counters.into_iter().filter_map(|(path, (counter, missing))| {
            let why = match budget.checked_sub(missing) {
                Some(left) => {
                    budget = left;
                    self.raise_counter(viewer, request, &path, missing).err()?.explain("It has been deleted.")
                }
                None => format!("The console advances counters by at most {FILLERS_MAX} in total."),
            };
            Some(json_lines::counter_warning(&path, counter, &why))
        });
        std::iter::once(NOT_PRESERVED.to_owned()).chain(warnings).collect()
    }

    /// Creates and deletes a child `missing` times, in transactions that leave nothing behind.
    fn raise_counter(
        &self,
        viewer: &Viewer,
        request: &Request,
        parent: &str,
        mut missing: u32,
    ) -> Result<(), PartialCreate> {
        let path = format!("{parent}/{FILLER}");
        let kind = CreateKind::Plain { ephemeral: false };
        let mut pair = Vec::new();
        put_create(&mut pair, &path, &SavedZnode { data: None, acl: AclList::OPEN, kind, counter: 0 });
        put_delete(&mut pair, &path, 0);
        let bytes_max = FILLER_BYTES_MAX.min(self.config.max_buffer_bytes as usize / 2);
        let pairs_max = (bytes_max / pair.len()).max(1) as u32;
        while missing > 0 {
            let pairs = missing.min(pairs_max);
            match self.control.write(request.client.ip, viewer.logins(), &multi(pair.repeat(pairs as usize))) {
                Ok(reply) if reply.err == ErrorCode::Ok.code() => missing -= pairs,
                failed => return Err(PartialCreate { code: failed.ok().map(|reply| reply.err), created: 0 }),
            }
        }
        Ok(())
    }

    /// Copies a znode with all below it to the path `to`, or moves it there. If one request is enough, clients see all
    /// of it or nothing. Otherwise the copy is made first, and the original is deleted only if nobody has changed it.
    pub(super) fn copy_or_move(
        &self,
        viewer: &Viewer,
        request: &Request,
        path: &str,
        tree: &Tree,
        moves: bool,
    ) -> ApiResult {
        let to = parameter(request, "to").unwrap_or_default();
        check_destination(tree, path, to, moves)?;
        let copy = read_subtree(viewer, path, znodes::find(tree, path)?)?;
        copy.check(path, moves)?;
        let SubtreeCopy { znodes, ephemerals } = copy;
        let parent = to.rsplit_once('/').map_or("", |(parent, _)| parent);
        let missing = format!("{parent} does not exist. Create it first.");
        let mut deletes = Vec::new();
        if moves {
            for (below, (_, version)) in znodes.iter().rev() {
                put_delete(&mut deletes, &format!("{path}{below}"), *version);
            }
        }
        let mut whole = deletes.clone();
        for (below, (saved, _)) in &znodes {
            put_create(&mut whole, &format!("{to}{below}"), saved);
        }
        let bytes_max = self.config.max_buffer_bytes as usize;
        let whole = multi(whole);
        let deletes = multi(deletes);
        if deletes.bytes() > bytes_max {
            return Err(too_large(path));
        }

        let created = || znodes.iter().map(|(below, (saved, _))| (format!("{to}{below}"), saved));
        let zxid = if whole.bytes() <= bytes_max {
            self.write_atomically(viewer, request, &whole, path, &missing)?
        } else {
            let copied = self.create_all(viewer, request, created()).map_err(|failed| {
                let why = failed.explain(&missing);
                Refusal(409, format!("{why} {} of {} znodes were copied to {to}.", failed.created, znodes.len()))
            })?;
            match moves.then(|| self.control.write(request.client.ip, viewer.logins(), &deletes)) {
                None => copied,
                Some(Ok(reply)) if reply.err == ErrorCode::Ok.code() => reply.zxid,
                Some(_) => {
                    let notes = self.restore_counters(viewer, request, created()).join(" ");
                    let why = format!(
                        "{to} is complete, but {path} was not deleted: another client has changed it, or its ACL does \
                         not let you. {notes}"
                    );
                    return Err(Refusal(409, why));
                }
            }
        };
        let notes = self.restore_counters(viewer, request, created());
        let zxid = zxid.to_string();
        let count = znodes.len();
        Ok(object(json!({"path": to, "zxid": zxid, "znodes": count, "ephemerals": ephemerals, "notes": notes})))
    }

    /// Sends the multi that copies or moves `path`. `missing` is the text for a parent that does not exist.
    fn write_atomically(
        &self,
        viewer: &Viewer,
        request: &Request,
        multi: &Write,
        path: &str,
        missing: &str,
    ) -> Result<Zxid, Refusal> {
        let is_conflict = |code| code == ErrorCode::BadVersion.code() || code == ErrorCode::NotEmpty.code();
        let why = match self.control.write(request.client.ip, viewer.logins(), multi) {
            Ok(reply) if reply.err == ErrorCode::Ok.code() => return Ok(reply.zxid),
            Ok(reply) if is_conflict(reply.err) => {
                format!("Another client has just changed {path}. Nothing has moved. Try again.")
            }
            failed => PartialCreate { code: failed.ok().map(|reply| reply.err), created: 0 }.explain(missing),
        };
        Err(Refusal(409, why))
    }

    /// A subtree as a file for `ringkeeper-cli import`.
    pub(super) fn export(&self, viewer: &Viewer, request: &Request) -> Result<HttpResponse, Refusal> {
        viewer.check_enforced_schemes()?;
        let path = path_of(request)?;
        let tree = self.tree()?;
        let mut text = json_lines::head(path);
        let mut count = 0;
        let mut permit = None;
        each_below(viewer, path, znodes::find(&tree, path)?, |below, znode| {
            if count > 0 {
                text.push_str(json_lines::BETWEEN);
            }
            count += 1;
            // Like any client, a viewer needs the permission ADMIN to see the digests of passwords.
            let may_see = self.config.skip_acl || acl::check(znode.acl(), perms::ADMIN, viewer.ids()).is_ok();
            let mut entries = znode.acl().entries().into_iter().flatten();
            if !may_see && entries.any(|entry| entry.id.scheme == "digest") {
                let why = format!(
                    "An import could not restore the ACL of {}{below}: only an identity with the ADMIN permission \
                     sees its digests. Log in, or use `export -A` of ringkeeper-cli.",
                    if below.is_empty() { path } else { path.trim_end_matches('/') }
                );
                return Err(Refusal(403, why));
            }
            text.push_str(&json_lines::line(below, znode, znode.acl()));
            if text.len() > LONG_EXPORT_BYTES && permit.is_none() {
                let busy = |_| Refusal(503, "Other large exports are being downloaded. Try again later.".to_owned());
                permit = Some(Arc::clone(&self.long_exports).try_acquire_owned().map_err(busy)?);
            }
            match text.len() > EXPORT_BYTES_MAX {
                true => Err(Refusal(
                    413,
                    format!(
                        "This export has more than {} MiB. Use `export` of ringkeeper-cli.",
                        EXPORT_BYTES_MAX >> 20
                    ),
                )),
                false => Ok(()),
            }
        })?;
        if count == 0 {
            return Err(Refusal(409, format!("{path} is ephemeral: it belongs to the session that has created it.")));
        }
        text.push_str(json_lines::END);
        Ok(znodes::file("application/json", path, ".json", Bytes::from_owner(Export { text, _permit: permit })))
    }
}

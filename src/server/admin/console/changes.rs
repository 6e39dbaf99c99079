//! Changes of znodes, if `ringkeeper.consoleWrites` allows them.
//!
//! A change needs credentials that the server can verify, and a CSRF token ([`super::tokens`]). It is then a write of
//! an in-process client ([`crate::control::InProcessClient`]).

use std::io::Read as _;

use ringkeeper_core::jute::Write as _;
use ringkeeper_core::proto::ErrorCode;
use ringkeeper_core::proto::client::AclList;
use ringkeeper_core::proto::op::{MultiHeader, OpCode};
use ringkeeper_core::tree::{Tree, Znode};
use serde_json::json;

use super::guard::Viewer;
use super::{ApiResult, Console, Refusal, acls, parameter, path_of};
use crate::admin::commands::object;
use crate::admin::http::{HttpRequest as Request, Upload};
use crate::control::in_process_client::{NoReply, Write};

/// Bytes of data that a browser can send. `jute.maxbuffer` may allow less.
const DATA_BYTES_MAX: usize = 4 << 20;
/// Znodes that one change can delete.
const DELETED_MAX: usize = 10_000;
/// The header with the token.
const TOKEN: &str = "console-token";
/// Matches any version of a znode's data.
const ANY_VERSION: i32 = -1;

/// A change that a browser can request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Create,
    Set,
    Delete,
    /// Creates a deleted znode again, with all that was below it.
    Restore,
    /// Sets the access control list.
    Acl,
    /// Copies a znode with all below it.
    Copy,
    /// Moves a znode with all below it.
    Move,
}

impl Change {
    /// The change with this name below `/console/api/`.
    pub fn named(name: &str) -> Option<Change> {
        match name {
            "create" => Some(Change::Create),
            "set" => Some(Change::Set),
            "delete" => Some(Change::Delete),
            "restore" => Some(Change::Restore),
            "acl" => Some(Change::Acl),
            "copy" => Some(Change::Copy),
            "move" => Some(Change::Move),
            _ => None,
        }
    }
}

impl Console {
    /// Whether the viewer can change this znode as far as logins are concerned. `None` if the console only reads.
    pub(super) fn may_change(&self, viewer: &Viewer, tree: &Tree, path: &str) -> Option<bool> {
        let console = self.config.admin_server.as_ref()?.console.as_ref()?;
        console.writes.then(|| viewer.is_known(console.login.as_deref(), tree, path))
    }

    fn check_may_change(&self, viewer: &Viewer, tree: &Tree, path: &str) -> Result<(), Refusal> {
        let why = match self.may_change(viewer, tree, path) {
            Some(true) => return Ok(()),
            Some(false) => {
                "A change needs a login that the server knows: that of ringkeeper.consoleLogin, the super user, or a user \
                 in the ACL of the znode or of one above it."
            }
            None => {
                "The console only reads. To allow changes, set ringkeeper.consoleWrites=true and restart the server."
            }
        };
        Err(Refusal(403, why.to_owned()))
    }

    /// A token for a change of one znode.
    pub(super) fn api_token(&self, viewer: &Viewer, request: &Request) -> ApiResult {
        let path = path_of(request)?;
        self.check_may_change(viewer, &self.tree()?, path)?;
        let token = self.tokens.issue(viewer.ids(), path);
        let token = token.map_err(|error| Refusal(500, format!("The system gives no random numbers: {error}")))?;
        Ok(object(json!({"token": token, "data_bytes_max": DATA_BYTES_MAX})))
    }

    /// Changes a znode, and says as of which transaction.
    pub(super) fn change(&self, change: Change, viewer: &Viewer, request: &Request, upload: Upload) -> ApiResult {
        let path = path_of(request)?;
        let tree = self.tree()?;
        self.check_may_change(viewer, &tree, path)?;
        let token = request.headers.get(TOKEN).and_then(|token| token.to_str().ok()).unwrap_or_default();
        if !self.tokens.redeem(token, viewer.ids(), path) {
            let why = "This request has no valid token of the console's page. Reload the page, and try again.";
            return Err(Refusal(403, why.to_owned()));
        }
        let (write, count) = match change {
            Change::Create => (create(&tree, path, &data(upload)?), 1),
            Change::Set => (set(path, &data(upload)?, version(request)?), 1),
            Change::Delete => delete(viewer, &tree, path, version(request)?, parameter(request, "name"))?,
            Change::Restore => return self.restore_deleted(viewer, request, path, &tree),
            Change::Copy | Change::Move => {
                return self.copy_or_move(viewer, request, path, &tree, change == Change::Move);
            }
            Change::Acl => {
                let is_sure = parameter(request, "sure") == Some("true");
                (acls::set_acl(viewer, path, tree.get(path), version(request)?, &data(upload)?, is_sure)?, 1)
            }
        };
        let bytes_max = self.config.max_buffer_bytes as usize;
        if write.bytes() > bytes_max {
            let why = format!("This request has {} bytes. jute.maxbuffer allows {bytes_max}.", write.bytes());
            return Err(Refusal(413, why));
        }
        match self.control.write(request.client.ip, viewer.logins(), &write) {
            Ok(reply) if reply.err == ErrorCode::Ok.code() => {
                Ok(object(json!({"path": path, "zxid": reply.zxid.to_string(), "znodes": count})))
            }
            Ok(reply) => Err(self.explain(change, path, count > 1, reply.err)),
            Err(NoReply::NoSession) => Err(Refusal(
                503,
                "The server accepts no writes now. Your change was not made. See Ensemble.".to_owned(),
            )),
            Err(NoReply::Unknown) => {
                let why = "The server has not confirmed the change in time. Look whether it has happened before you try again.";
                Err(Refusal(504, why.to_owned()))
            }
        }
    }

    /// Says in words why the server has refused a change.
    fn explain(&self, change: Change, path: &str, has_children: bool, code: i32) -> Refusal {
        const CODES: [ErrorCode; 10] = [
            ErrorCode::BadVersion,
            ErrorCode::NoNode,
            ErrorCode::NodeExists,
            ErrorCode::NotEmpty,
            ErrorCode::NoAuth,
            ErrorCode::NoChildrenForEphemerals,
            ErrorCode::QuotaExceeded,
            ErrorCode::BadArguments,
            ErrorCode::InvalidAcl,
            ErrorCode::SessionClosedRequireSaslAuth,
        ];
        let place = if has_children { format!("{path} or a znode below it") } else { path.to_owned() };
        let (status, why) = match CODES.into_iter().find(|known| known.code() == code) {
            Some(ErrorCode::BadVersion) => {
                let stat = self.tree().ok().and_then(|tree| tree.get(path).map(Znode::stat));
                let (what, version) = match change {
                    Change::Acl => ("the ACL of ", stat.map(|stat| stat.aversion)),
                    _ => ("", stat.map(|stat| stat.version)),
                };
                let now = version.map_or_else(String::new, |version| format!(" It has version {version} now."));
                (409, format!("Another client has changed {what}{path} since you opened it.{now}"))
            }
            Some(ErrorCode::NoNode) if change == Change::Create => {
                (404, format!("The parent of {path} does not exist."))
            }
            Some(ErrorCode::NoNode) => (404, format!("{place} does not exist any more.")),
            Some(ErrorCode::NodeExists) => (409, format!("{path} exists already.")),
            Some(ErrorCode::NotEmpty) => (409, format!("Another client has created a znode below {path} meanwhile.")),
            Some(ErrorCode::NoAuth) => (403, format!("An ACL does not let you do this to {place}.")),
            Some(ErrorCode::NoChildrenForEphemerals) => (409, "An ephemeral znode cannot have children.".to_owned()),
            Some(ErrorCode::QuotaExceeded) => (409, format!("The quota for {path} is used up.")),
            Some(ErrorCode::BadArguments) => {
                (400, format!("{path} cannot be the path of a znode that clients change."))
            }
            Some(ErrorCode::InvalidAcl) => {
                (400, "The server does not accept this list: look at the addresses and names in it.".to_owned())
            }
            Some(ErrorCode::SessionClosedRequireSaslAuth) => {
                (403, "enforce.auth.schemes requires a login that the console does not have.".to_owned())
            }
            _ => (500, format!("The server refuses the change with error {code}.")),
        };
        Refusal(status, format!("{why} Your change was not made."))
    }
}

fn version(request: &Request) -> Result<i32, Refusal> {
    let version =
        parameter(request, "version").and_then(|version| version.parse().ok()).filter(|version| *version >= 0);
    version.ok_or_else(|| Refusal::bad("version must be the version that you have seen"))
}

fn data(upload: Upload) -> Result<Vec<u8>, Refusal> {
    let mut data = Vec::new();
    let read = upload.take(DATA_BYTES_MAX as u64 + 1).read_to_end(&mut data);
    read.map_err(|error| Refusal::bad(format!("The data has not arrived in full: {error}")))?;
    match data.len() > DATA_BYTES_MAX {
        true => Err(Refusal(413, format!("The console accepts {DATA_BYTES_MAX} bytes of data at most."))),
        false => Ok(data),
    }
}

/// The new znode gets the ACL of its parent.
fn create(tree: &Tree, path: &str, data: &[u8]) -> Write {
    let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
    let acl = tree.get(if parent.is_empty() { "/" } else { parent }).map_or(AclList::OPEN, |znode| znode.acl().clone());
    let mut body = Vec::new();
    body.put_string(path);
    body.put_buffer(Some(data));
    acl.encode(&mut body);
    body.put_int(0);
    Write { op: OpCode::Create, body }
}

fn set(path: &str, data: &[u8], version: i32) -> Write {
    let mut body = Vec::new();
    body.put_string(path);
    body.put_buffer(Some(data));
    body.put_int(version);
    Write { op: OpCode::SetData, body }
}

fn put_delete(body: &mut Vec<u8>, path: &str, version: i32) {
    body.put_string(path);
    body.put_int(version);
}

/// Deletes a znode with all below it, or nothing. Returns how many znodes these are. With children, `name` must repeat
/// the name of the znode.
fn delete(
    viewer: &Viewer,
    tree: &Tree,
    path: &str,
    version: i32,
    name: Option<&str>,
) -> Result<(Write, usize), Refusal> {
    let mut body = Vec::new();
    let Some(znode) = tree.get(path).filter(|znode| znode.child_count() > 0) else {
        put_delete(&mut body, path, version);
        return Ok((Write { op: OpCode::Delete, body }, 1));
    };
    let own_name = path.rsplit('/').next().unwrap_or_default();
    if name != Some(own_name) || own_name.is_empty() {
        return Err(Refusal::bad(format!("{path} has children. To delete all of them, repeat its name")));
    }
    let count = znode.descendant_count() + 1;
    if count > DELETED_MAX {
        let why = format!(
            "{path} has {count} znodes with all below it. The console deletes {DELETED_MAX} at most. Use `deleteall` of the shell."
        );
        return Err(Refusal(413, why));
    }
    let below = paths_below(viewer, path, znode)?;
    for (path, version) in below.iter().rev().map(|below| (below.as_str(), ANY_VERSION)).chain([(path, version)]) {
        MultiHeader { op: OpCode::Delete as i32, done: false, err: -1 }.encode(&mut body);
        put_delete(&mut body, path, version);
    }
    MultiHeader::END.encode(&mut body);
    Ok((Write { op: OpCode::Multi, body }, count))
}

/// All paths below a znode, each after its parent. Like any client, a viewer must be able to list them.
fn paths_below(viewer: &Viewer, path: &str, znode: Znode<'_>) -> Result<Vec<String>, Refusal> {
    let mut found = Vec::new();
    let mut open = vec![(path.to_owned(), znode)];
    while let Some((path, znode)) = open.pop() {
        if znode.child_count() > 0 && !viewer.may_read(znode) {
            return Err(Refusal(
                403,
                format!("The ACL of {path} does not let you list its children. Your change was not made."),
            ));
        }
        for child in znode.children() {
            let path = format!("{path}/{}", String::from_utf8_lossy(child.name()));
            found.push(path.clone());
            open.push((path, child));
        }
    }
    Ok(found)
}

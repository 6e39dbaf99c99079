//! The only client. It sends random writes, and records their effects in the [`Truth`].

use std::rc::Rc;

use ringkeeper_core::proto::client::{Acl, AclList, Id, perms};
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_core::types::Zxid;
use ringkeeper_testkit::*;

use super::truth::{Cause, Moment, TOP, Tree, Truth, Znode, now_ms, past_ms};

/// Only znodes whose names end with this ever get a protecting ACL.
pub const PRIVATE: &str = "private";
/// Few names, so that znodes are deleted and created again. Those with `lock` are ephemeral.
const NAMES: [&str; 10] = ["a", "b", "c", "d", "a/x", "a/y", "a/private", "private", "lock", "b/lock"];

pub struct Session<'a> {
    client: Client,
    truth: &'a mut Truth,
    random: Random,
}

/// Writes without replies, as the moments that they would cause.
pub struct InFlight(Vec<Moment>);

impl<'a> Session<'a> {
    /// `client` has a new session.
    pub fn begin(mut client: Client, truth: &'a mut Truth, random: Random) -> Session<'a> {
        let zxid = Zxid(client.call(&exists("/", false)).zxid);
        let before_ms = truth.moments.last().map_or(0, |moment| moment.before_ms);
        truth.moments.push(Moment { zxid, tree: truth.tree(), cause: Cause::NewSession, before_ms, during_ms: None });
        let mut session = Session { client, truth, random };
        let mut tree = session.truth.tree();
        if tree.is_empty() {
            let request = session.create(TOP, &mut tree);
            session.call(&request, tree).ok();
        }
        session
    }

    /// Sends a few writes of all kinds, one at a time.
    pub fn write(&mut self) {
        for _ in 0..2 + self.random.below(8) {
            let mut tree = self.truth.tree();
            let request = match self.random.below(10) {
                0 => delete("/absent", -1),
                1 => multi(&[self.change(&mut tree.clone()), delete("/absent", -1)]),
                2 | 3 => multi(&[(); 3].map(|()| self.change(&mut tree))),
                4 => self.change_acl(&mut tree),
                _ => self.change(&mut tree),
            };
            self.call(&request, tree);
            let during_ms = now_ms();
            self.truth.moments.last_mut().expect("it was recorded").during_ms = Some(during_ms);
            past_ms(during_ms + 1);
        }
    }

    /// Deletes all znodes, and creates the top one again.
    pub fn begin_again(&mut self) {
        let mut tree = self.truth.tree();
        while let Some((path, _)) = tree.pop_last() {
            self.call(&delete(&path, -1), tree.clone()).ok();
        }
        let request = self.create(TOP, &mut tree);
        self.call(&request, tree).ok();
    }

    /// Pipelines writes with values of this size.
    pub fn load(&mut self, writes: usize, bytes: usize) {
        for moment in self.send(writes, bytes).0 {
            let zxid = Zxid(self.client.next_reply().stat().mzxid);
            self.truth.moments.push(Moment { zxid, ..moment });
        }
    }

    /// Like [`Session::load`], but does not wait for the replies.
    pub fn send(&mut self, writes: usize, bytes: usize) -> InFlight {
        let (mut tree, mut zxid, before_ms) = (self.truth.tree(), self.truth.zxid(), now_ms());
        let (mut requests, mut moments) = (Vec::new(), Vec::new());
        for xid in (self.client.xid + 1..).take(writes) {
            requests.push(self.set(TOP, bytes, &mut tree));
            zxid = zxid.next();
            let cause = Cause::Request { session: self.client.session, xid };
            moments.push(Moment { zxid, tree: tree.clone(), cause, before_ms, during_ms: None });
        }
        self.client.pipeline(&requests);
        InFlight(moments)
    }

    pub fn close(mut self) {
        let mut tree = self.truth.tree();
        tree.retain(|_, znode| znode.owner != Some(self.client.session));
        self.call(&CLOSE_SESSION, tree).ok();
    }

    /// `tree` is the state after the request.
    fn call(&mut self, request: &Request, tree: Tree) -> Reply {
        let before_ms = now_ms();
        let reply = self.client.call(request);
        assert!(Zxid(reply.zxid) > self.truth.zxid(), "each write gets a zxid: {reply:?}");
        let cause = Cause::Request { session: self.client.session, xid: reply.xid };
        self.truth.moments.push(Moment { zxid: Zxid(reply.zxid), tree, cause, before_ms, during_ms: None });
        reply
    }
}

/// Each of these returns a request that will succeed, and applies it to `tree`.
impl Session<'_> {
    fn change(&mut self, tree: &mut Tree) -> Request {
        let path = format!("{TOP}/{}", self.random.pick(&NAMES));
        let (parent, _) = path.rsplit_once('/').expect("it is below the top");
        let has_children = tree.keys().any(|other| other.starts_with(&format!("{path}/")));
        if let Some(absent) = [parent, &path].into_iter().find(|path| !tree.contains_key(*path)) {
            self.create(absent, tree)
        } else if has_children || self.random.chance(50) {
            self.set(&path, 0, tree)
        } else {
            tree.remove(&*path);
            delete(&path, -1)
        }
    }

    fn create(&mut self, path: &str, tree: &mut Tree) -> Request {
        let (data, is_protected) = (self.value(0), path.ends_with(PRIVATE) && self.random.chance(50));
        let owner = path.ends_with("lock").then_some(self.client.session);
        let mode = if owner.is_some() { EPHEMERAL } else { PERSISTENT };
        let request = create_as(OpCode::Create as i32, path, Some(data.as_bytes()), &acl(is_protected), mode);
        tree.insert(path.into(), Znode { data, version: 0, is_protected, owner });
        request
    }

    fn set(&mut self, path: &str, bytes: usize, tree: &mut Tree) -> Request {
        let znode = tree.get_mut(path).expect("it exists");
        (znode.data, znode.version) = (self.value(bytes), znode.version + 1);
        set(path, Some(znode.data.as_bytes()))
    }

    fn change_acl(&mut self, tree: &mut Tree) -> Request {
        let path = format!("{TOP}/{PRIVATE}");
        let Some(znode) = tree.get_mut(&*path) else { return self.create(&path, tree) };
        znode.is_protected = !znode.is_protected;
        set_acl(&path, &acl(znode.is_protected))
    }

    /// A unique value, padded to `bytes`.
    fn value(&mut self, bytes: usize) -> Rc<str> {
        format!("{:016x}{}", self.random.next(), ".".repeat(bytes.saturating_sub(16))).into()
    }
}

impl InFlight {
    pub fn first_zxid(&self) -> Zxid {
        self.0[0].zxid
    }

    /// Asks the restarted servers which of the writes have survived.
    pub fn resolve(mut self, client: &mut Client, truth: &mut Truth) {
        let version = client.call(&exists(TOP, false)).stat().version;
        truth.moments.extend(self.0.extract_if(.., |moment| moment.tree[TOP].version <= version));
        truth.discarded.extend(self.0);
    }
}

fn acl(is_protected: bool) -> AclList {
    let loopback = Acl { perms: perms::ALL, id: Id::new("ip", "127.0.0.1") };
    if is_protected { AclList::new(vec![loopback]) } else { AclList::OPEN }
}

/// The values from [`TOP`] down, in the tree below `root` of a running server. They are sorted by path.
pub fn read_values(client: &mut Client, root: &str) -> Vec<(String, Vec<u8>)> {
    let (mut values, mut paths) = (Vec::new(), vec![TOP.to_owned()]);
    while let Some(path) = paths.pop() {
        let reply = client.call(&children(&format!("{root}{path}"), false));
        if reply.err == 0 {
            paths.extend(reply.children().0.iter().map(|name| format!("{path}/{name}")));
            let (data, _) = client.call(&get(&format!("{root}{path}"), false)).data();
            values.push((path, data.unwrap_or_default()));
        }
    }
    values.sort();
    values
}

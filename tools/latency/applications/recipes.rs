//! The requests of each application, and the checks of their replies.
//!
//! | recipe | modelled on | one operation |
//! | --- | --- | --- |
//! | lock | Vault's leader election | create, list, watch the predecessor, list again, delete |
//! | queue | ClickHouse's replication log | append in a multi, list, read, remove the oldest item in a multi |
//! | discovery | Solr's `live_nodes` | a member joins or leaves, and all other sessions list again |
//! | poll | Patroni's main loop | list the members, and read each |
//! | cache | Zuul's `ZuulTreeCache` | a znode changes below recursive watches, and all other sessions read it |

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use ringkeeper_core::proto::ErrorCode;
use ringkeeper_core::proto::client::EventType;
use ringkeeper_core::proto::op::{CreateMode, OpCode};

use super::client::{Client, Failure, RecipeRequest, Reply, Watch};
use crate::options::{LoadOptions, Op};
use crate::request::{Key, Payloads};

/// The session that creates and deletes the znodes, and that writes while the others watch.
pub const WRITER: usize = 0;
/// Unanswered requests while the znodes are created and deleted.
const BULK_OUTSTANDING: usize = 64;
/// Znodes in each directory of a cached tree.
const DIRECTORY_ZNODES: u32 = 100;
/// Digits that the server appends to a sequential name.
const SEQUENCE_DIGITS: usize = 10;

pub struct Recipe {
    op: Op,
    /// An empty znode that exists before and after the load.
    base: String,
    keys: u32,
    payloads: Payloads,
    /// The paths of the znodes that exist between operations, in the order of their creation.
    present: RefCell<VecDeque<String>>,
    /// The znode of the last operation of a discovery or a cache, if it still exists.
    extra: RefCell<Option<String>>,
    /// The sequence number of the last holder of the lock.
    holder: Cell<Option<u32>>,
}

impl Recipe {
    pub fn new(options: &LoadOptions, base: &str) -> Recipe {
        Recipe {
            op: options.op,
            base: base.to_owned(),
            keys: options.keys(),
            payloads: Payloads::new(options.size as usize),
            present: RefCell::default(),
            extra: RefCell::default(),
            holder: Cell::default(),
        }
    }

    /// Creates the znodes.
    pub async fn prepare(&self, client: &Client) -> Result<(), Failure> {
        let mut paths = Vec::new();
        for key in 0..self.keys {
            if self.op == Op::Cache && key % DIRECTORY_ZNODES == 0 {
                paths.push(self.directory(key));
            }
            paths.push(match self.op {
                Op::Queue => format!("{}/old-{key:010}", self.base),
                Op::Cache => format!("{}/{key:032x}", self.directory(key)),
                _ => self.member(key.into()),
            });
        }
        let is_member = matches!(self.op, Op::Discovery | Op::Poll);
        let mode = if is_member { CreateMode::Ephemeral } else { CreateMode::Persistent };
        for some in paths.chunks(BULK_OUTSTANDING) {
            client.call_all(some.iter().map(|path| RecipeRequest::Create(path, self.data(0), mode))).await?;
        }
        self.present.replace(paths.into());
        Ok(())
    }

    /// Waits until the server of this session has the znodes, and sets the first watch.
    pub async fn join(&self, session: usize, client: &Client) -> Result<(), Failure> {
        client.call(RecipeRequest::Sync(&self.base)).await?;
        match self.op {
            Op::Discovery if session != WRITER => self.list(client, Watch::Yes).await.map(drop),
            Op::Cache if session != WRITER => client.call(RecipeRequest::WatchRecursively(&self.base)).await.map(drop),
            _ => Ok(()),
        }
    }

    /// The part of a session in the operation with this number, which counts from 0.
    pub async fn operate(&self, number: u64, session: usize, client: &Client) -> Result<(), Failure> {
        match self.op {
            Op::Lock => self.lock(number, client).await,
            Op::Queue => self.queue(number, client).await,
            Op::Discovery => self.discover(number, session, client).await,
            Op::Poll => self.poll(client).await,
            Op::Cache => self.cache(number, session, client).await,
            op => unreachable!("{op:?} is no recipe"),
        }
    }

    /// Deletes the znodes.
    pub async fn clean_up(&self, client: &Client) -> Result<(), Failure> {
        let paths: Vec<String> = self.extra.take().into_iter().chain(self.present.take().into_iter().rev()).collect();
        for some in paths.chunks(BULK_OUTSTANDING) {
            client.call_all(some.iter().map(|path| RecipeRequest::Delete(path))).await?;
        }
        Ok(())
    }

    async fn lock(&self, number: u64, client: &Client) -> Result<(), Failure> {
        let guid = u128::from(number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
        let prefix = format!("{}/_c_{guid:032x}-lock-", self.base);
        let own =
            client.call(RecipeRequest::Create(&prefix, self.data(0), CreateMode::EphemeralSequential)).await?.path()?;
        let turn = sequence(own.as_bytes());
        loop {
            let list = self.list(client, Watch::No).await?;
            let names = self.names_with(&list, &own)?;
            let earlier = names.iter().map(|name| (sequence(name), name)).filter(|(other, _)| *other < turn);
            let Some((_, name)) = earlier.max() else { break };
            let predecessor = self.child(name);
            match client.call(RecipeRequest::Read(OpCode::GetData, &predecessor, Watch::Yes)).await {
                Ok(_) => client.event(EventType::NodeDeleted, &predecessor).await?,
                Err(Failure::Refused(err, _)) if err == ErrorCode::NoNode.code() => {}
                Err(failure) => return Err(failure),
            }
        }
        if self.holder.replace(turn) >= turn {
            return Err(Failure::Wrong(format!("{own} got the lock out of order")));
        }
        client.call(RecipeRequest::Delete(&own)).await.map(drop)
    }

    async fn queue(&self, number: u64, client: &Client) -> Result<(), Failure> {
        let prefix = format!("{}/log-", self.base);
        let append = RecipeRequest::Create(&prefix, self.data(number), CreateMode::PersistentSequential);
        let own = client.call(RecipeRequest::Multi(&[append, RecipeRequest::Check(&self.base)])).await?.first_path()?;
        self.names_with(&self.list(client, Watch::No).await?, &own)?;
        self.read(client, &own, number).await?;
        self.present.borrow_mut().push_back(own);
        let oldest = self.present.borrow_mut().pop_front().expect("one was just added");
        let pointer = number.to_string();
        client
            .call(RecipeRequest::Multi(&[
                RecipeRequest::Delete(&oldest),
                RecipeRequest::Set(&self.base, pointer.as_bytes()),
            ]))
            .await?;
        Ok(())
    }

    async fn discover(&self, number: u64, session: usize, client: &Client) -> Result<(), Failure> {
        let member = self.member(u64::from(self.keys) + number / 2);
        let joins = number.is_multiple_of(2);
        if session == WRITER {
            let join = RecipeRequest::Create(&member, self.data(0), CreateMode::Ephemeral);
            client.call(if joins { join } else { RecipeRequest::Delete(&member) }).await?;
            self.extra.replace(joins.then_some(member));
            return Ok(());
        }
        client.event(EventType::NodeChildrenChanged, &self.base).await?;
        let list = self.list(client, Watch::Yes).await?;
        let names = if joins { self.names_with(&list, &member)? } else { list.names()? };
        self.check_count(&names, self.keys as usize + usize::from(joins))
    }

    async fn poll(&self, client: &Client) -> Result<(), Failure> {
        let list = client.call(RecipeRequest::Read(OpCode::GetChildren, &self.base, Watch::No)).await?;
        let names = list.names()?;
        self.check_count(&names, self.keys as usize)?;
        for name in names {
            self.read(client, &self.child(name), 0).await?;
        }
        Ok(())
    }

    /// Each new znode is created, changed twice and deleted.
    async fn cache(&self, number: u64, session: usize, client: &Client) -> Result<(), Failure> {
        let directory = self.directory((number / 4 % u64::from(self.keys)) as u32);
        let path = format!("{directory}/{:032x}", u64::from(self.keys) + number / 4);
        let (request, event) = match number % 4 {
            0 => (RecipeRequest::Create(&path, self.data(number), CreateMode::Persistent), EventType::NodeCreated),
            3 => (RecipeRequest::Delete(&path), EventType::NodeDeleted),
            _ => (RecipeRequest::Set(&path, self.data(number)), EventType::NodeDataChanged),
        };
        let exists = event != EventType::NodeDeleted;
        if session == WRITER {
            client.call(request).await?;
            self.extra.replace(exists.then_some(path));
            return Ok(());
        }
        client.event(event, &path).await?;
        if exists { self.read(client, &path, number).await } else { Ok(()) }
    }

    async fn list(&self, client: &Client, watch: Watch) -> Result<Reply, Failure> {
        client.call(RecipeRequest::Read(OpCode::GetChildren2, &self.base, watch)).await
    }

    /// Reads a znode that the operation with this number has written.
    async fn read(&self, client: &Client, path: &str, number: u64) -> Result<(), Failure> {
        let reply = client.call(RecipeRequest::Read(OpCode::GetData, path, Watch::No)).await?;
        if reply.data()? == self.data(number) { Ok(()) } else { Err(Failure::Wrong(format!("other data in {path}"))) }
    }

    /// The names of a list that must contain this child.
    fn names_with<'a>(&self, list: &'a Reply, path: &str) -> Result<Vec<&'a [u8]>, Failure> {
        let names = list.names()?;
        let is_listed = path.as_bytes().get(self.base.len() + 1..).is_some_and(|name| names.contains(&name));
        if is_listed { Ok(names) } else { Err(Failure::Wrong(format!("a list without {path}"))) }
    }

    fn check_count(&self, names: &[&[u8]], expected: usize) -> Result<(), Failure> {
        match names.len() {
            count if count == expected => Ok(()),
            count => Err(Failure::Wrong(format!("{count} children of {} instead of {expected}", self.base))),
        }
    }

    fn data(&self, number: u64) -> &[u8] {
        self.payloads.of(Key { parent: 0, sequence: number as u32 })
    }

    fn child(&self, name: &[u8]) -> String {
        format!("{}/{}", self.base, String::from_utf8_lossy(name))
    }

    fn member(&self, number: u64) -> String {
        format!("{}/node-{number}.example:8983", self.base)
    }

    fn directory(&self, key: u32) -> String {
        format!("{}/d{}", self.base, key / DIRECTORY_ZNODES)
    }
}

/// The number at the end of a sequential name.
fn sequence(name: &[u8]) -> Option<u32> {
    str::from_utf8(name.last_chunk::<SEQUENCE_DIGITS>()?).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use clap::Parser as _;
    use ringkeeper_core::jute::Write as _;

    use super::*;
    use crate::options::Options;

    #[derive(Clone)]
    enum Input {
        Reply(Vec<u8>),
        Event(EventType, &'static str),
    }

    fn recipe(op: &str) -> Recipe {
        Recipe::new(&Options::parse_from(["", "--op", op, "--keys", "1", "--size", "3"]).load, "/b")
    }

    /// Runs the first operation on a watching session that has received these inputs. Returns its failure.
    fn failure(recipe: &Recipe, inputs: &[Input]) -> Option<String> {
        let client = Client::default();
        let mut task = pin!(recipe.operate(0, WRITER + 1, &client));
        let mut poll = || task.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        for input in inputs {
            assert!(poll().is_pending());
            match input {
                Input::Reply(body) => client.on_reply(0, body),
                Input::Event(kind, path) => client.on_event(*kind as i32, path).expect("it is expected"),
            }
        }
        let Poll::Ready(result) = poll() else { panic!("it waits for more") };
        result.err().map(|failure| failure.to_string())
    }

    fn reply(fill: impl FnOnce(&mut Vec<u8>)) -> Input {
        let mut body = Vec::new();
        fill(&mut body);
        Input::Reply(body)
    }

    fn list(names: &[&str]) -> Input {
        reply(|out| out.put_vector(names, |out, name| out.put_string(name)))
    }

    #[test]
    fn stale_lists_and_data_are_faults() {
        let changed = || Input::Event(EventType::NodeChildrenChanged, "/b");
        let discovery = |names| failure(&recipe("discovery"), &[changed(), list(names)]);
        assert_eq!(discovery(&["old", "node-1.example:8983"]), None);
        assert_eq!(discovery(&["old"]).unwrap(), "a list without /b/node-1.example:8983");
        assert_eq!(discovery(&["node-1.example:8983"]).unwrap(), "1 children of /b instead of 2");
        let stale = reply(|out| out.put_string("old"));
        assert_eq!(failure(&recipe("poll"), &[list(&["a"]), stale]).unwrap(), "other data in /b/a");
        assert!(failure(&recipe("cache"), &[changed()]).unwrap().starts_with("event 4 of /b instead of NodeCreated"));
    }

    #[test]
    fn a_lock_must_be_granted_in_order() {
        let lock = recipe("lock");
        let acquire = |name: &str| vec![reply(|out| out.put_string(&format!("/b/{name}"))), list(&[name])];
        assert_eq!(failure(&lock, &[acquire("b-0000000007"), vec![reply(|_| {})]].concat()), None);
        assert_eq!(failure(&lock, &acquire("a-0000000006")).unwrap(), "/b/a-0000000006 got the lock out of order");
    }
}

//! Crosses each operation of the protocol with each thing that can be large.

use ringkeeper_core::jute::Write as _;
use ringkeeper_core::proto::ErrorCode;
use ringkeeper_core::proto::client::{AclList, Stat};
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_testkit::*;

use super::Job;
use super::bystanders::Measurement;
use super::requests::*;
use super::site::{BATCH, QUEUE, QUEUE_CHILDREN, Site, TREE, WATCHED, WIDE, numbered, wide_children};

/// Paths in one request. So many parts of a multi fit into `jute.maxbuffer`.
const WRITTEN_MAX: usize = 20_000;
const RESTORED_MAX: usize = 40_000;
/// The server refuses a multiRead with more watches.
const READ_MAX: usize = 100_000;
/// The type of `checkWatches` and `removeWatches` that means all watches.
const ANY_WATCHER: i32 = 3;

/// What a request is about. The site's owner sends it, so its session always has many ephemerals and watches.
#[derive(Clone, Copy, PartialEq)]
enum Subject {
    Children,
    Subtree,
    Watchers,
    /// The crowd sends the request instead, about a parent whose size is constant.
    Sessions,
}

impl Subject {
    const ALL: [Subject; 4] = [Subject::Children, Subject::Subtree, Subject::Watchers, Subject::Sessions];

    fn name(self) -> &'static str {
        match self {
            Subject::Children => "with many children",
            Subject::Subtree => "with a large subtree",
            Subject::Watchers => "with many watchers",
            Subject::Sessions => "of all sessions",
        }
    }

    fn path(self) -> &'static str {
        match self {
            Subject::Children => WIDE,
            Subject::Subtree => TREE,
            Subject::Watchers => WATCHED,
            Subject::Sessions => QUEUE,
        }
    }

    /// The paths for a request that has several.
    fn parts(self, site: &Site<'_>, max: usize) -> Vec<String> {
        match self {
            Subject::Children => wide_children(max.min(site.sizes.children)),
            Subject::Subtree => numbered(TREE, BATCH),
            Subject::Watchers => vec![WATCHED.to_owned()],
            Subject::Sessions => numbered(QUEUE, QUEUE_CHILDREN),
        }
    }

    /// A child that requests create and delete.
    fn new_child(self) -> String {
        format!("{}/new", self.path())
    }
}

pub fn jobs() -> Vec<Job> {
    let mut jobs = Vec::new();
    for op in (i16::MIN..=i16::MAX).filter_map(|code| OpCode::from_wire(code.into())) {
        match op {
            // These end the session. They are among the events.
            OpCode::CloseSession => {}
            // These may end the connection, and have no path.
            OpCode::Sasl | OpCode::Reconfig => jobs.push(Job::new(format!("{op:?}"), move |site| send_once(site, op))),
            // It has no path, and the owner's ephemerals are those children.
            OpCode::GetEphemerals => {
                jobs.extend([Subject::Children, Subject::Sessions].map(|subject| job(op, subject)))
            }
            _ => jobs.extend(Subject::ALL.map(|subject| job(op, subject))),
        }
    }
    jobs
}

fn job(op: OpCode, subject: Subject) -> Job {
    let job = Job::new(format!("{op:?} {}", subject.name()), move |site| run(site, op, subject));
    job.with_requests_per_session(match (subject, op) {
        // A multi of 500 parts is read and decoded before it waits for its turn.
        (Subject::Sessions, OpCode::Multi) => 2,
        (Subject::Sessions, _) => 1,
        _ => 0,
    })
}

fn send_once(site: &mut Site<'_>, op: OpCode) -> Measurement {
    site.complete();
    let mut client = site.client_of_shared_shard();
    let request = request(site, op, Subject::Children);
    site.measure(|| _ = client.try_call(&request))
}

fn run(site: &mut Site<'_>, op: OpCode, subject: Subject) -> Measurement {
    site.complete();
    let request = request(site, op, subject);
    let mut owner = site.take_owner();
    let mut crowd = site.take_crowd();
    if matches!(op, OpCode::Delete | OpCode::TryDelete) {
        call_all(&mut owner, &[create(&subject.new_child(), None)]);
    }
    let senders = if subject == Subject::Sessions { &mut crowd[..] } else { std::slice::from_mut(&mut owner) };
    let measurement = site.measure(|| {
        send_from_all(senders, &request);
        let errors = senders.iter().map(|client| receive(client, 1).expect("the server replies").error);
        let errors: Vec<i32> = errors.collect();
        // Of many equal creates or deletes, only one succeeds.
        let has_no_watch = matches!(op, OpCode::CheckWatches | OpCode::RemoveWatches);
        let expected = if has_no_watch { ErrorCode::NoWatcher } else { ErrorCode::Ok };
        assert!(errors.contains(&expected.code()), "{op:?} {} fails with {}", subject.name(), errors[0]);
    });
    owner.send(&delete(&subject.new_child(), -1));
    receive(&owner, 1).expect("the server replies");
    if subject == Subject::Watchers && op.writes_znodes() {
        // The crowd takes its events.
        call_from_all(&mut crowd, &exists(WATCHED, false));
    }
    site.return_owner(owner);
    site.return_crowd(crowd, true);
    measurement
}

/// The most expensive form of an operation.
fn request(site: &Site<'_>, op: OpCode, subject: Subject) -> Request {
    use OpCode::*;
    let path = subject.path();
    let new = subject.new_child();
    let as_op = |request: Request| Request { op: op as i32, ..request };
    let with_path = |path: &str, rest: &dyn Fn(&mut Vec<u8>)| {
        Request::new(op as i32, |body| {
            body.put_string(path);
            rest(body);
        })
    };
    let each =
        |max, part: fn(&str) -> Request| multi(&subject.parts(site, max).iter().map(|it| part(it)).collect::<Vec<_>>());
    match op {
        Create | Create2 | CreateIfMissing => as_op(create(&new, None)),
        CreateContainer => create_in_mode(&new, CONTAINER),
        CreateTtl => create_in_mode(&new, WITH_TTL),
        Delete | TryDelete => as_op(delete(&new, -1)),
        SetData => set(path, None),
        SetAcl => set_acl(path, &AclList::OPEN),
        Multi => each(WRITTEN_MAX, |path| set(path, None)),
        Check => multi(&[check(path, -1)]),
        CheckMissing => as_op(check(&new, -1)),
        CheckStat => multi(&[with_path(path, &|body| {
            body.put_int(-1);
            Stat::default().encode(body);
        })]),
        // The failed check keeps the znodes for the next job.
        DeleteTree => multi(&[with_path(path, &|body| body.put_int(i32::MAX)), check(&new, -1)]),
        Exists | GetData | GetChildren | GetChildren2 => with_path(path, &|body| body.put_bool(false)),
        GetAcl | GetAllChildrenNumber | Sync => with_path(path, &|_| ()),
        GetEphemerals => with_path("/", &|_| ()),
        GetChildrenPage => page(path, (0, 0)),
        // No watch, and only ephemerals.
        ListFiltered => with_path(path, &|body| body.put_raw(&[0, 2])),
        // No watch, all children, with their `Stat` and data.
        ListDetailed => with_path(path, &|body| body.put_raw(&[0, 0, 1, 1])),
        MultiRead => as_op(each(READ_MAX, |path| children(path, true))),
        SetWatches => restore_watches(&subject.parts(site, RESTORED_MAX), &[], &[]),
        SetWatches2 => restore_watches(&subject.parts(site, RESTORED_MAX), &[], &["/missing".to_owned()]),
        AddWatch => add_watch(&format!("{path}/missing"), 1),
        CheckWatches | RemoveWatches => with_path(&new, &|body| body.put_int(ANY_WATCHER)),
        Ping | WhoAmI | CloseSession => as_op(PING),
        Auth => auth("digest", b"user:password"),
        Sasl => Request::new(op as i32, |body| body.put_buffer(Some(b""))),
        Reconfig => Request::new(op as i32, |body| {
            // Joining, leaving and new members, and the version.
            (0..3).for_each(|_| body.put_buffer(None));
            body.put_long(-1);
        }),
    }
}

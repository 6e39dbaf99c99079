//! Long replies with the data of several znodes: a multiRead, or a list with data.
//!
//! A short request can ask for gigabytes. So the reply is never in memory as a whole: it is streamed in steps, as fast
//! as the client reads. A frame begins with its length, so a first pass builds the same bytes only to count them. Both
//! passes read one version of the tree.

use super::list_cache::{ListCache, ListKey};
use super::lists::{List, ListData, ListFormat};
use super::prepare::Rules;
use super::read::{self, MULTI_READ_CHILDREN_MAX, ReadLimit, Reader};
use super::recent_changes::SharedRecent;
use super::reply;
use crate::jute::{self, Write as _};
use crate::proto::ErrorCode;
use crate::proto::client::{Id, ReplyHeader};
use crate::proto::keeper::Dialect;
use crate::proto::op::{MultiHeader, OpCode, ReadOp, ReadParts};
use crate::tree::Tree;
use crate::tree::watch::{Slot, Watches};
use crate::work::{self, WorkBudget, cost};

/// A step ends after the znode with which it has this many bytes: 256 KiB.
pub fn bytes_per_step() -> usize {
    cost::BYTES_PER_UNIT * work::turn_units()
}

/// A reply in progress. The watches of its request are already set.
pub struct LongRead {
    tree: Tree,
    slot: Slot,
    ids: Vec<Id>,
    rules: Rules,
    request_bytes_max: Option<usize>,
    xid: i32,
    dialect: Dialect,
    op: OpCode,
    /// The valid body of the request.
    body: Vec<u8>,
    pass: Pass,
    /// The place of the next part in `body`.
    next: usize,
    part: PartProgress,
    /// Children in the lists of this pass so far.
    children: usize,
    exceeded: Option<ReadLimit>,
}

enum Pass {
    /// The reply so far has `dropped` bytes, followed by `kept`.
    Counting {
        dropped: usize,
        kept: Vec<u8>,
    },
    Sending,
}

/// The progress within one part.
enum PartProgress {
    None,
    /// With a key, the names are cached.
    List(OpCode, Box<List>, Option<ListKey>),
    Data(Box<ListData>),
}

impl LongRead {
    /// Continues a request for which [`Reader::answer`] has returned false.
    pub fn new(reader: &Reader<'_>, xid: i32, dialect: Dialect, op: OpCode, body: &[u8]) -> LongRead {
        LongRead {
            tree: reader.tree.clone(),
            slot: reader.slot,
            ids: reader.ids.to_vec(),
            rules: *reader.rules,
            request_bytes_max: reader.request_bytes_max,
            xid,
            dialect,
            op,
            body: body.to_vec(),
            pass: Pass::Counting { dropped: 0, kept: Vec::new() },
            next: 0,
            part: PartProgress::None,
            children: 0,
            exceeded: None,
        }
    }

    /// The body of the request.
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// An estimate of its memory.
    pub fn memory_bytes(&self) -> usize {
        let of_pass = if let Pass::Counting { kept, .. } = &self.pass { kept.capacity() } else { 0 };
        let of_part = match &self.part {
            PartProgress::None => 0,
            PartProgress::List(_, list, _) => list.memory_bytes(),
            PartProgress::Data(data) => data.memory_bytes(),
        };
        self.body.len() + of_pass + of_part
    }

    /// The limit because of which the request has failed.
    pub fn exceeded(&self) -> Option<ReadLimit> {
        self.exceeded
    }

    /// Appends the next bytes of the frame, if there are any yet. Returns whether the frame is complete.
    pub fn step(&mut self, shard: ShardState<'_>, budget: &mut WorkBudget, out: &mut Vec<u8>) -> bool {
        let Pass::Counting { mut dropped, mut kept } = std::mem::replace(&mut self.pass, Pass::Sending) else {
            return self.put_some(shard, budget, out).expect("the first pass has succeeded");
        };
        let result = self.put_some(shard, budget, &mut kept);
        let bytes = dropped + kept.len();
        let results_bytes = bytes.saturating_sub(MultiHeader::LEN);
        self.exceeded = self.exceeded.or(read::exceeded_by_reply(results_bytes, self.dialect, &self.rules));
        match if self.exceeded.is_some() { Err(ErrorCode::BadArguments) } else { result } {
            Err(error) => {
                reply::encode_header(out, self.xid, self.tree.zxid(), error.code());
                true
            }
            Ok(true) => {
                out.put_int((ReplyHeader::LEN + bytes) as i32);
                ReplyHeader { xid: self.xid, zxid: self.tree.zxid(), err: 0 }.encode(out);
                if dropped == 0 {
                    out.append(&mut kept);
                }
                self.next = 0;
                self.children = 0;
                dropped == 0
            }
            Ok(false) => {
                // A shorter reply is kept, and needs no second pass.
                if bytes > read::at_once_bytes_max() {
                    dropped = bytes;
                    kept.clear();
                }
                self.pass = Pass::Counting { dropped, kept };
                false
            }
        }
    }

    /// Appends one step of the reply's body. Returns whether that was the last.
    fn put_some(
        &mut self,
        mut shard: ShardState<'_>,
        budget: &mut WorkBudget,
        out: &mut Vec<u8>,
    ) -> Result<bool, ErrorCode> {
        let end = out.len() + bytes_per_step();
        while out.len() < end && !budget.is_spent() {
            let before = out.len();
            match std::mem::replace(&mut self.part, PartProgress::None) {
                PartProgress::List(code, mut list, key) => {
                    if key.as_ref().is_some_and(|key| list.reuse_cached(key, shard.lists, shard.recent, budget)) {
                        self.put_list(code, *list, out);
                        continue;
                    }
                    match list.step(budget, &self.ids, &self.rules) {
                        Ok(false) => {
                            self.part = PartProgress::List(code, list, key);
                            break;
                        }
                        Ok(true) => {
                            let names_at = self.put_list(code, *list, out);
                            if let Some(key) = key {
                                shard.lists.insert(key, &out[names_at..]);
                            }
                        }
                        Err(error) => self.fail_part(code, error, out)?,
                    }
                }
                PartProgress::Data(mut data) => {
                    if data.put_next(out) {
                        self.part = PartProgress::Data(data);
                    }
                }
                PartProgress::None => {
                    if !self.begin_part(&mut shard, out)? {
                        if self.is_multi() {
                            MultiHeader::END.encode(out);
                        }
                        return Ok(true);
                    }
                }
            }
            budget.spend(cost::VISIT + (out.len() - before) / cost::BYTES_PER_UNIT);
        }
        Ok(false)
    }

    /// Appends a complete list, and continues with the details of its children. Returns the place of its first name.
    fn put_list(&mut self, code: OpCode, list: List, out: &mut Vec<u8>) -> usize {
        if self.is_multi() {
            MultiHeader { op: code as i32, done: false, err: 0 }.encode(out);
        }
        let names_at = out.len() + size_of::<i32>();
        let (names, _, data) = list.finish_without_data();
        out.put_raw(&names);
        self.part = PartProgress::Data(Box::new(data));
        names_at
    }

    /// Begins the next part if it is a list, and appends any other part as a whole. Returns false if none is left.
    fn begin_part(&mut self, shard: &mut ShardState<'_>, out: &mut Vec<u8>) -> Result<bool, ErrorCode> {
        let Some((code, mut op)) = next_part(self.dialect, self.op, &self.body, &mut self.next) else {
            return Ok(false);
        };
        let Some((path, _, form)) = ListFormat::of(&op)? else {
            if let Some(watch) = op.watch_flag() {
                *watch = false;
            }
            let mut reader = Reader {
                tree: &self.tree,
                watches: shard.watches,
                lists: shard.lists,
                recent: shard.recent,
                slot: self.slot,
                ids: &self.ids,
                rules: &self.rules,
                request_bytes_max: self.request_bytes_max,
                exceeded: None,
            };
            reader.part(self.dialect, code, &op, out);
            return Ok(true);
        };
        match read::readable(&self.tree, path, &self.ids, &self.rules) {
            Ok(parent) => {
                self.children += parent.child_count();
                if self.is_multi() && self.children > MULTI_READ_CHILDREN_MAX {
                    self.exceeded = Some(ReadLimit::Children);
                    return Err(ErrorCode::BadArguments);
                }
                let key = match form {
                    ListFormat::Names { .. } => shard.lists.key(path, parent, self.tree.zxid(), parent.child_count()),
                    ListFormat::Detailed { .. } | ListFormat::Page(_) => None,
                };
                self.part = PartProgress::List(code, Box::new(List::new(Vec::new(), parent.long_list(), form)), key);
            }
            Err(error) => self.fail_part(code, error, out)?,
        }
        Ok(true)
    }

    /// A multiRead reports the error in its part. Any other read fails as a whole.
    fn fail_part(&self, code: OpCode, error: ErrorCode, out: &mut Vec<u8>) -> Result<(), ErrorCode> {
        if !self.is_multi() {
            return Err(error);
        }
        read::put_failed_part(self.dialect, code, error, out);
        Ok(())
    }

    fn is_multi(&self) -> bool {
        self.op == OpCode::MultiRead
    }
}

/// What a [`Reader`] needs of its shard.
pub struct ShardState<'a> {
    /// The newest version.
    pub tree: &'a Tree,
    pub watches: &'a mut Watches,
    pub lists: &'a mut ListCache,
    pub recent: &'a SharedRecent,
}

/// Decodes the part at `next`, and moves that behind it. Any other request than a multiRead is its own only part.
fn next_part<'a>(dialect: Dialect, op: OpCode, body: &'a [u8], next: &mut usize) -> Option<(OpCode, ReadOp<'a>)> {
    const VALID: &str = "the request was decoded before";
    if op != OpCode::MultiRead {
        let is_first = std::mem::replace(next, body.len()) == 0;
        return is_first.then(|| (op, ReadOp::decode_as(dialect, op, body).expect(VALID)));
    }
    let mut r = jute::Reader::new(&body[*next..]);
    let part = ReadParts::decode_next(dialect, &mut r).expect(VALID);
    *next += r.position();
    part
}

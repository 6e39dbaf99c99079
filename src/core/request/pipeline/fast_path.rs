//! The fast path for a [precomputed](crate::request::precompute) setData or create that succeeds.
//!
//! It has the same effect as [`Pipeline::write`], but builds no `WriteOp`, `Txn` or `Outcome`, and copies the fields of
//! the request into the transaction as they are. It never refuses a write. If a check fails, it changes nothing, and
//! the general path decides the error. Both call the checks of `request/prepare.rs`.

use super::Pipeline;
use crate::jute::Write as _;
use crate::proto::frame::Request;
use crate::proto::op::OpCode;
use crate::proto::txn::LoggedTxn;
use crate::request::precompute::{PlainCreate, PlainSet, Precomputed};
use crate::request::prepare::{self, Caller};
use crate::request::results::Requester;
use crate::request::writes::Writer;
use crate::tree::{LookupHint, NewData, Owner, PartialDigest, PathHash, path};
use crate::types::WallMs;

impl Pipeline {
    /// Orders a write if it can take the fast path. Returns whether it did.
    #[inline(always)]
    pub(super) fn try_fast_path(
        &mut self,
        wall: WallMs,
        writer: &Writer,
        sent: Request<'_>,
        precomputed: &Precomputed,
        capture: bool,
    ) -> bool {
        match *precomputed {
            Precomputed::Set(hash, digest) => self.try_set(wall, writer, sent, (hash, digest), capture).is_some(),
            Precomputed::Create(hint, digest) => self.try_create(wall, writer, sent, (hint, digest), capture).is_some(),
            _ => false,
        }
    }

    #[inline(always)]
    fn try_set(
        &mut self,
        wall: WallMs,
        &Writer { cnxn, session, ref ids, .. }: &Writer,
        sent: Request<'_>,
        (hash, digest): (PathHash, PartialDigest),
        capture: bool,
    ) -> Option<()> {
        self.check_session(session, cnxn, || false).ok()?;
        let PlainSet { path, data, version, fields } = PlainSet::decode(sent.body)?;
        let znode = self.head.tree().get_hashed(path, hash)?;
        prepare::check_set_data(&self.head, znode, path, data, ids, &self.rules, Caller::Fast).ok()?;
        let version = prepare::check_version(version, znode.version()).ok()?;
        if !self.rules.is_clearly_short(path, data) {
            return None;
        }

        let id = znode.id();
        let header = self.next_header(session, sent.xid, wall);
        let requester = Requester::new(cnxn, sent.xid, capture, self.head.tree());
        let new = NewData { path, data, partial: Some(digest) };
        let stat = self.head.apply_set_data(&header, (id, hash), new, version, &mut self.results.changes);
        self.add_proposal(header.zxid, |out, digest| {
            LoggedTxn::encode_head(out, &header, OpCode::SetData as i32);
            out.put_raw(fields);
            out.put_int(version);
            LoggedTxn::encode_digest(out, digest);
        });
        self.results.push_success(header.zxid, wall, requester, |out| stat.encode(out));
        Some(())
    }

    #[inline(never)]
    fn try_create(
        &mut self,
        wall: WallMs,
        &Writer { cnxn, session, ref ids, .. }: &Writer,
        sent: Request<'_>,
        (hint, digest): (LookupHint, PartialDigest),
        capture: bool,
    ) -> Option<()> {
        let PlainCreate { path, data, is_ephemeral, fields } = PlainCreate::decode(sent.body)?;
        let with_stat = sent.op == OpCode::Create2 as i32;
        self.check_session(session, cnxn, || is_ephemeral).ok()?;
        if with_stat && self.serves_3_4
            || is_ephemeral && self.is_local(session)
            || !self.rules.is_clearly_short(path, data)
        {
            return None;
        }
        let parent = prepare::check_parent(&self.head, path::split(path)?.0, hint, ids, &self.rules).ok()?;
        let hash = hint.hash(self.head.tree(), path);
        let vacancy = prepare::check_child(&self.head, parent, (path, hash), data, &self.rules, Caller::Fast).ok()?;

        let cversion = parent.children_meta().cversion.wrapping_add(1);
        let header = self.next_header(session, sent.xid, wall);
        let requester = Requester::new(cnxn, sent.xid, capture, self.head.tree());
        let new = NewData { path, data, partial: Some(digest) };
        let owner = if is_ephemeral { Owner(session.0) } else { Owner::NONE };
        let stat = self.head.apply_create(&header, vacancy, new, owner, cversion, &mut self.results.changes);
        self.add_proposal(header.zxid, |out, digest| {
            // The transaction has the number of its operation.
            LoggedTxn::encode_head(out, &header, sent.op);
            out.put_raw(fields);
            out.put_bool(is_ephemeral);
            out.put_int(cversion);
            LoggedTxn::encode_digest(out, digest);
        });
        self.results.push_success(header.zxid, wall, requester, |out| {
            out.put_buffer(Some(path.as_bytes()));
            if with_stat {
                stat.encode(out);
            }
        });
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::proto::client::{Acl, AclList, Id, Stat, perms};
    use crate::proto::keeper::Dialect;
    use crate::proto::op::MultiHeader;
    use crate::random::SplitMix64;
    use crate::request::containers;
    use crate::request::local::{self, LocalSessions};
    use crate::request::messages::{OrderingRequest, Proposals};
    use crate::request::precompute::PrecomputedParts;
    use crate::request::prepare::Rules;
    use crate::request::writes::Writes;
    use crate::session::Sessions;
    use crate::tree::DataTree;
    use crate::types::{CnxnId, Instant, SessionId};

    const OWN: CnxnId = CnxnId { shard: 0, slot: 0, generation: 0 };
    const GLOBAL: SessionId = SessionId(7);
    const FIRST_LOCAL: SessionId = SessionId(2 << 56);
    const LIMITS: &str = "/zookeeper/quota/a/zookeeper_limits";
    const STATS: &str = "/zookeeper/quota/a/zookeeper_stats";

    /// Each bit of `options` enables a setting.
    fn pipeline(options: u64) -> Pipeline {
        let has = |bit: u32| options & 1 << bit != 0;
        let rules = Rules { enforce_quota: has(0), txn_bytes_max: 2400, ..Rules::default() };
        let sessions = Sessions::new(500, 0, SessionId(1 << 56));
        let settings = containers::Settings::default();
        let mut pipeline = Pipeline::new(DataTree::new(), sessions, rules, settings, has(1), Instant(0));
        pipeline.shares = has(2);
        pipeline.set_serves_3_4(has(3));
        let open = |session| OrderingRequest::OpenSession { cnxn: OWN, timeout_ms: 4000, session };
        pipeline.handle(Instant(0), WallMs(0), open(Some(GLOBAL)));
        if has(4) {
            let rules = local::LocalRules { upgrading: has(5) };
            pipeline.keep_local_sessions(LocalSessions::new(Sessions::new(500, 0, FIRST_LOCAL), rules));
            pipeline.handle(Instant(0), WallMs(0), open(None));
            assert!(pipeline.is_local(FIRST_LOCAL));
        }
        pipeline
    }

    fn pick<T: Copy>(random: &mut SplitMix64, choices: &[T]) -> T {
        choices[random.next_u64() as usize % choices.len()]
    }

    /// A write that is often plain, and otherwise differs in few fields.
    fn any_write(random: &mut SplitMix64, xid: i32) -> Writes {
        use OpCode::{Create, Create2, CreateContainer, Delete, SetData};
        let op = pick(random, &[Create, Create, Create2, CreateContainer, SetData, SetData, SetData, Delete]);
        let odd = ["", "/", "a", "/a/", "//a", "/a/.", "/\u{e4}", "/zookeeper", "/zookeeper/quota/a", LIMITS, STATS];
        let odd = pick(random, &odd);
        let path = pick(random, &["/a", "/b", "/a/b", "/a/c", "/a/b/c", "/b/zookeeper_limits", odd, odd]);
        let text = Some(&b"count=-1,bytes=-1=;byteHardLimit=200;countHardLimit=2"[..]);
        let data = pick(
            random,
            &[None, Some(&[][..]), Some(&[7; 150]), Some(&[8; 600]), Some(&[7; 2200]), Some(&[7; 2390]), text],
        );
        let mut body = Vec::new();
        body.put_string(path);
        if op != Delete {
            body.put_buffer(if path == LIMITS { text } else { data });
        }
        if matches!(op, Delete | SetData) {
            body.put_int(pick(random, &[-1, -1, -1, 0, 1]));
        } else {
            let perms = pick(random, &[perms::ALL, perms::ALL, perms::ALL, !perms::WRITE, !perms::CREATE]);
            AclList::new(vec![Acl { perms: perms & perms::ALL, id: Id::new("world", "anyone") }]).encode(&mut body);
            body.put_int(pick(random, &[0, 0, 0, 0, 0, 1, 1, 4, 9]));
        }
        body.resize(body.len().saturating_add_signed(pick(random, &[0, 0, 0, 0, 0, 0, 3, -1])), 0);
        let cnxn = pick(random, &[OWN, OWN, OWN, OWN, OWN, CnxnId::of_learner(1)]);
        let session = pick(random, &[GLOBAL, GLOBAL, GLOBAL, GLOBAL, FIRST_LOCAL, SessionId(9)]);
        let writer = Writer { cnxn, session, ids: Arc::default(), dialect: Dialect::Zookeeper };
        let mut writes = Writes::one(writer, Request { xid, op: op as i32, body: &body });
        writes.capture = pick(random, &[false, true]);
        writes
    }

    /// Also has ClickHouse Keeper's parts, and sequential ones.
    fn any_multi(random: &mut SplitMix64, xid: i32) -> Writes {
        use OpCode::*;
        let mut body = Vec::new();
        for _ in 0..pick(random, &[1, 1, 2, 3, 20]) {
            let others = [CreateContainer, CreateTtl, Check, CheckMissing, CheckStat, DeleteTree];
            let other = pick(random, &others);
            let op = pick(random, &[Create, Create2, CreateIfMissing, SetData, Delete, TryDelete, TryDelete, other]);
            MultiHeader { op: op as i32, done: false, err: -1 }.encode(&mut body);
            let odd = pick(random, &[&b""[..], b"/", b"a", b"/a/", b"//a", b"/a/.", b"/\xc3\xa4", b"/\xff"]);
            body.put_buffer(Some(pick(random, &[&b"/a"[..], b"/a", b"/b", b"/a/b", b"/a/c", b"/a/b/c", odd])));
            let creates = matches!(op, Create | Create2 | CreateIfMissing | CreateContainer | CreateTtl);
            if creates || op == SetData {
                body.put_buffer(pick(random, &[None, None, Some(&[7; 9][..]), Some(&[7; 1150])]));
            }
            if creates {
                let others = [("digest", "a:b"), ("digest", "a"), ("auth", ""), ("ip", "::1"), ("sasl", "a")];
                let other = pick(random, &others);
                let (scheme, id) = pick(random, &[("world", "anyone"), ("world", "anyone"), other]);
                let entry = Acl { perms: pick(random, &[perms::ALL, 15]), id: Id::new(scheme, id) };
                AclList::new(vec![entry; pick(random, &[1, 1, 1, 2])]).encode(&mut body);
            }
            body.put_int(if creates { pick(random, &[0, 0, 0, 0, 1, 2, 4]) } else { -1 });
            body.put_raw(
                &[0xff; Stat::LEN][..if op == CheckStat { Stat::LEN } else { 8 * usize::from(op == CreateTtl) }],
            );
        }
        MultiHeader::END.encode(&mut body);
        let ids = Arc::new(vec![Id::new("digest", "a:b")]);
        let writer = Writer { cnxn: OWN, session: GLOBAL, ids, dialect: Dialect::Keeper };
        Writes::one(writer, Request { xid, op: Multi as i32, body: &body })
    }

    #[test]
    fn precomputation_does_not_change_the_effects_of_a_multi() {
        let mut hinted = 0;
        let mut changed = 0;
        for seed in 0..32 {
            let mut with = pipeline(2);
            let mut without = pipeline(2);
            let mut random = SplitMix64(seed);
            for pipeline in [&mut with, &mut without] {
                pipeline.rules = Rules { digest_scheme: seed % 4 > 0, sasl_scheme: seed % 3 > 0, ..pipeline.rules };
            }
            for xid in 1..200 {
                let now = Instant(0);
                let wall = WallMs(xid.into());
                let writes = any_multi(&mut random, xid);
                let Precomputed::Multi(multi) = writes.clone().take_precomputed().remove(0) else { panic!() };
                hinted += multi.parts().iter().filter(|part| part.hint.lookup != LookupHint::Unknown).count();
                let before = without.head.tree().digest();
                let nothing = PrecomputedParts { each: vec![Default::default(); multi.parts().len()], bytes_max: None };
                without.write_with(now, wall, writes.first(), Some(&nothing));
                with.handle(now, wall, OrderingRequest::Writes(writes));
                assert_eq!(effects(&mut with), effects(&mut without), "seed {seed}, xid {xid}");
                changed += usize::from(without.head.tree().digest() != before);
            }
        }
        assert!(hinted > 10_000 && changed > 500, "only {hinted} hints, and {changed} multis with an effect");
    }

    /// Commits all writes, and returns everything that they have caused.
    fn effects(pipeline: &mut Pipeline) -> String {
        let Proposals { bytes, spans } = pipeline.take_proposals(Proposals::default());
        let batch = pipeline.commit(pipeline.head.tree().zxid());
        let mut walk = pipeline.head.tree().walk();
        let mut znodes = String::new();
        while let Some((path, znode)) = walk.next() {
            let data = znode.data().map(crc32fast::hash);
            znodes += &format!("{path:?} {data:?} {:?} {:?}", znode.stat(), znode.acl());
        }
        znodes += &pipeline.head.tree().approximate_data_bytes().to_string();
        format!("{bytes:?} {spans:?} {znodes} {batch:?} {:?} {:?}", pipeline.take_replies(), pipeline.head.ephemerals())
    }

    #[test]
    fn the_fast_path_has_the_effects_of_the_general_one() {
        let mut sets = 0;
        let mut creates = 0;
        for seed in 0..64 {
            let mut fast = pipeline(seed);
            let mut general = pipeline(seed);
            let mut random = SplitMix64(seed);
            for xid in 1..300 {
                let now = Instant(0);
                let wall = WallMs(xid.into());
                let mut writes = any_write(&mut random, xid);
                let precomputed = writes.take_precomputed().remove(0);
                let sent = writes.requests().next().unwrap();
                match (fast.try_fast_path(wall, &writes.writer, sent, &precomputed, writes.capture), precomputed) {
                    (false, _) => fast.write(now, wall, writes.first()),
                    (true, Precomputed::Set(..)) => sets += 1,
                    (true, _) => creates += 1,
                }
                general.write(now, wall, writes.first());
                assert_eq!(effects(&mut fast), effects(&mut general), "seed {seed}: {:?}", writes.first());
            }
        }
        assert!(sets > 100 && creates > 100, "only {sets} sets and {creates} creates took the fast path");
    }
}

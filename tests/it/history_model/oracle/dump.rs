//! `ringkeeper-log dump`: the transactions between two moments.

use ringkeeper_core::types::{SessionId, Zxid};

use super::Oracle;
use crate::history_model::source::Source;
use crate::history_model::tool::{self, Answer, hex_field, text};
use crate::history_model::truth::{Cause, Truth};

impl Oracle {
    pub fn check_dump(&mut self, truth: &Truth, source: &Source) {
        let is_open_ended = self.random.chance(40);
        let one = self.pick_moment(truth, source);
        let other = if is_open_ended { source.last() } else { self.pick_moment(truth, source) };
        let (first, last) = (one.min(other), one.max(other));
        let [from, to] = [first, last].map(|index| truth.moments[index].zxid.to_string());
        let dir = source.log.as_ref().unwrap_or(&source.dir);
        let mut arguments = vec!["dump", text(dir), "--json", "--data", "0", "--from", &from];
        arguments.extend(["--to", &to].iter().filter(|_| !is_open_ended));
        let answer = tool::run("ringkeeper-log", &arguments);

        let moments = &truth.moments[first..=last];
        let has_restore = moments.iter().any(|it| it.cause == Cause::Restore);
        // The state before the first transaction is promised too, because a snapshot replaces the log up to it.
        let is_promised = source.promises(first.saturating_sub(1)..=last) && !has_restore;
        if !answer.is_success() {
            return self.check_refusal("dump", &answer, is_promised);
        }
        let wanted = moments.iter().filter(|it| matches!(it.cause, Cause::Request { .. }));
        let (wanted, mut printed): (Vec<_>, _) = (wanted.map(|it| (it.zxid, it.cause)).collect(), requests(&answer));
        if source.has_mishap {
            // Files of two members overlap.
            printed.sort_by_key(|(zxid, _)| *zxid);
            printed.dedup();
        }
        if printed == wanted {
            return;
        }
        // Apache's log has no links. Nor can a log show whether it was complete when a restore replaced it.
        let may_remark = source.is_apaches || truth.last_restore() > Some(first);
        if let Some((zxid, _)) = printed.iter().find(|request| !wanted.contains(request)) {
            self.fault(format!("dump prints a transaction that is not in the history: {zxid}"), &answer);
        } else if is_promised || !may_remark || !answer.err.contains("cannot show") {
            self.fault(format!("dump is incomplete: {} of {} requests", printed.len(), wanted.len()), &answer);
        }
    }
}

/// The printed transactions that requests within a session have caused.
fn requests(answer: &Answer) -> Vec<(Zxid, Cause)> {
    let request = |line: serde_json::Value| {
        let xid = line["cxid"].as_i64().filter(|xid| *xid > 0)? as i32;
        Some((Zxid(hex_field(&line["zxid"])), Cause::Request { session: SessionId(hex_field(&line["session"])), xid }))
    };
    answer.json_lines().filter_map(request).collect()
}

//! `ringkeeper-latency replay`: the writes since the last gap, sent to a healthy server.

use ringkeeper_testkit::*;

use super::Oracle;
use crate::history_model::source::Source;
use crate::history_model::tool::{hex_field, read_json, text};
use crate::history_model::truth::{Cause, Tree, Truth};
use crate::history_model::workload::{PRIVATE, read_values};

impl Oracle {
    pub fn check_replay(&mut self, truth: &Truth, source: &Source) {
        let (json, address) = (self.new_path("replay"), self.target.address());
        let prefix = format!("/replay-{}", self.outputs);
        let arguments =
            ["replay", "--servers", &address, "--prefix", &prefix, "--speed", "max", "--keep", "--json", text(&json)];
        let answer = source.ask("ringkeeper-latency", &arguments);
        let since_restore = (source.window().skip(1).rev()).take_while(|at| truth.moments[*at].cause != Cause::Restore);
        let first_write = since_restore.filter(|at| truth.moments[*at].tree != truth.moments[at - 1].tree).last();
        // A fork ends a range too, although the states on both sides are there.
        let first_write = first_write.filter(|_| !source.is_forked);
        let mut client = self.target.client();
        match answer.code {
            Some(0) => {
                let run = read_json(&json);
                let root = format!("{}/copy-1", run["kept"].as_str().expect("a path"));
                if let Some(what) = mismatch(&read_values(&mut client, &root), &truth.moments[source.last()].tree) {
                    self.fault(format!("replay {what}"), &answer);
                }
                if first_write.is_some_and(|at| truth.moments[at].zxid.0 < hex_field(&run["replay"]["first"])) {
                    self.fault("replay omits the oldest writes", &answer);
                }
            }
            Some(1) => self.fault("replay blames the target", &answer),
            _ if client.call(&exists(&prefix, false)).err == 0 => self.fault("a refused replay leaves znodes", &answer),
            _ => self.check_refusal("replay", &answer, first_write.is_some()),
        }
        client.call(&CLOSE_SESSION);
    }
}

fn mismatch(found: &[(String, Vec<u8>)], expected: &Tree) -> Option<String> {
    if !found.iter().map(|(path, _)| &**path).eq(expected.keys().map(|path| &**path)) {
        return Some("ends with other paths".to_owned());
    }
    found.iter().zip(expected.values()).find_map(|((path, data), znode)| {
        if data == znode.data.as_bytes() {
            znode.is_protected.then(|| format!("reveals a protected value: {path}"))
        } else {
            let is_filler = path.ends_with(PRIVATE) && data.len() == znode.data.len();
            (!is_filler).then(|| format!("ends with another value: {path}"))
        }
    })
}

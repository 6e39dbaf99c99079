//! What only a backup must do: refuse times after its end, show harm in `verify`, and be cheap to continue.

use std::fs;
use std::path::{Path, PathBuf};

use ringkeeper_core::proto::txn::Txn;
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::readers::find_logs;
use ringkeeper_testkit::*;

use super::Oracle;
use crate::history_model::source::Source;
use crate::history_model::tool::{self, Answer, hex_field, numbered_files, snapshots, text};
use crate::history_model::truth::Truth;

/// A run may read so much of each old file, for its type.
const HEADER_BYTES_MAX: u64 = 512;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Harm {
    Lost,
    BitFlipped,
    Truncated,
}

impl Oracle {
    /// A healthy directory passes. For a backup, the printed ranges have all promised moments.
    pub fn check_verify(&mut self, truth: &Truth, source: &Source, is_backup: bool) {
        let answer = verify(&source.dir);
        if !answer.is_success() {
            return self.fault("verify raises a false alarm", &answer);
        }
        let Some(ranges) = ranges(&answer).filter(|_| is_backup) else { return };
        let mut promised = source.promised.iter().map(|at| truth.moments[*at].zxid);
        if let Some(zxid) = promised.find(|zxid| !contains(&ranges, *zxid)) {
            self.fault(format!("verify does not list {zxid}"), &answer);
        }
    }

    /// Harms one file in a copy of a backup. `verify` must fail exactly if that file is corrupt or a state is lost.
    pub fn check_harm(&mut self, backup: &Source) {
        let dir = self.copy_of(&backup.dir);
        let files = [numbered_files(&dir, "snapshot."), numbered_files(&dir, "log.")].concat();
        let (named, file) = &files[self.random.below(files.len())];
        let probes = probes(&dir, Zxid(*named), file);
        let is_untraceable = is_log_without_writes(&dir, file) && is_between_elections(&dir, Zxid(*named));
        let harm = self.random.pick(&[Harm::Lost, Harm::Lost, Harm::BitFlipped, Harm::Truncated]);
        trace!("    {harm:?}: {}", file.display());
        let middle = file.metadata().expect("it was listed").len() / 2;
        match harm {
            Harm::Lost => fs::remove_file(file).expect("it can be removed"),
            Harm::BitFlipped => crate::tools::flip(file, middle),
            Harm::Truncated => fs::write(file, &fs::read(file).expect("it is there")[..middle as usize]).expect("room"),
        }
        let answer = verify(&dir);
        // No digest shows such a loss, and at an election no zxid does. docs/backup.md names this limit.
        if harm == Harm::Lost && is_untraceable && answer.is_success() {
            return;
        }
        let mut is_lost = snapshots(&dir).is_empty();
        for zxid in probes.into_iter().filter(|zxid| has_state(&backup.dir, *zxid)) {
            let is_there = has_state(&dir, zxid);
            is_lost |= !is_there;
            if !is_there && ranges(&answer).is_some_and(|ranges| contains(&ranges, zxid)) {
                self.fault(format!("verify lists {zxid}, which cannot be restored"), &answer);
            }
        }
        match (harm != Harm::Lost || is_lost, answer.code) {
            (true, Some(1)) | (false, Some(0)) => {}
            (true, _) => self.fault(format!("verify overlooks harm to {}: {harm:?}", file.display()), &answer),
            (false, _) => self.fault("verify fails, although no state is lost", &answer),
        }
    }

    /// Removes the states before the newest snapshot from a copy. That is no loss, and makes the next run no cheaper.
    pub fn check_pruning(&mut self, backup: &Source) {
        let [whole, pruned] = [(); 2].map(|()| self.copy_of(&backup.dir));
        let mut old = snapshots(&pruned);
        let Some((newest, _)) = old.pop() else { return };
        let mut old_logs = numbered_files(&pruned, "log.");
        old_logs.retain(|(first, _)| *first <= newest.0);
        // A log ends where the next one begins.
        old_logs.pop();
        if old_logs.is_empty() {
            return;
        }
        let old: Vec<PathBuf> = old.into_iter().map(|it| it.1).chain(old_logs.into_iter().map(|it| it.1)).collect();
        old.iter().for_each(|file| fs::remove_file(file).expect("it can be removed"));
        let answer = verify(&pruned);
        if !answer.is_success() {
            self.fault("verify takes pruning for a loss", &answer);
        }
        // The backup stands for the server, because a server's files change between the two runs.
        let [(more, answer), (less, _)] = [&whole, &pruned].map(|output| bytes_read_by_backup(&backup.dir, output));
        if more > less + HEADER_BYTES_MAX * old.len() as u64 {
            self.fault(format!("backup reads {} bytes of {} old files", more - less, old.len()), &answer);
        }
    }

    fn copy_of(&mut self, backup: &Path) -> PathBuf {
        let copy = self.new_path("copy");
        fs::create_dir(&copy).expect("it can be made");
        for entry in fs::read_dir(backup).expect("it is there").flatten() {
            fs::copy(entry.path(), copy.join(entry.file_name())).expect("it can be copied");
        }
        copy
    }
}

fn verify(dir: &Path) -> Answer {
    tool::run("ringkeeper-log", &["verify", "--json", text(dir)])
}

/// The first and last zxids that `verify` has printed for a backup.
fn ranges(answer: &Answer) -> Option<Vec<[Zxid; 2]>> {
    let summary = answer.json_lines().last()?;
    let ends = |range: &serde_json::Value| ["first", "last"].map(|end| Zxid(hex_field(&range[end])));
    Some(summary["ranges"].as_array()?.iter().map(ends).collect())
}

fn contains(ranges: &[[Zxid; 2]], zxid: Zxid) -> bool {
    ranges.iter().any(|[first, last]| (*first..=*last).contains(&zxid))
}

/// States of which at least one is lost, if the loss of this file costs any.
fn probes(dir: &Path, named: Zxid, file: &Path) -> Vec<Zxid> {
    let log = find_logs(dir).unwrap_or_default().into_iter().find(|log| log.path == file);
    // The first and the last state of a log may have a snapshot.
    let next = log.and_then(|log| log.all_entries().nth(1)).map(|entry| entry.zxid);
    [named].into_iter().chain(next).collect()
}

fn has_state(dir: &Path, zxid: Zxid) -> bool {
    tool::run("ringkeeper-snapshot", &["at", &zxid.to_string(), "--path", "/absent", text(dir)]).is_success()
}

fn bytes_read_by_backup(source: &Path, output: &Path) -> (u64, Answer) {
    // The counters of a process include those of its ended children.
    let mut command = isolated_command("sh");
    command.args(["-c", r#""$0" backup -o "$1" "$2" >&2; grep rchar /proc/$$/io; true"#]);
    command.arg(program_path("ringkeeper-snapshot")).args([output, source]);
    let answer = tool::answer_of(command, format!("ringkeeper-snapshot backup -o {} {}", text(output), text(source)));
    // Some kernels do not count.
    (answer.out.trim().strip_prefix("rchar: ").map_or(0, |bytes| bytes.parse().expect("a number")), answer)
}

/// Whether both the log with this first zxid and the next one begin an epoch.
fn is_between_elections(dir: &Path, first: Zxid) -> bool {
    let next = numbered_files(dir, "log.").into_iter().map(|(named, _)| Zxid(named)).find(|named| *named > first);
    first.counter() == 1 && next.is_some_and(|next| next.counter() == 1)
}

/// Whether the file is a log in which only sessions begin and end.
fn is_log_without_writes(dir: &Path, file: &Path) -> bool {
    let is_of_session = |txn: &Txn<'_>| matches!(txn, Txn::CreateSession { .. } | Txn::CloseSession { .. });
    let log = find_logs(dir).unwrap_or_default().into_iter().find(|log| log.path == file);
    log.is_some_and(|log| log.all_entries().all(|entry| entry.logged().is_ok_and(|it| is_of_session(&it.txn))))
}

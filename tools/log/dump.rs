//! `dump`: prints the transactions, one per line.

use std::error::Error;
use std::io::{self, IsTerminal as _};

use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::open::{self, Flaw, Plan};
use ringkeeper_storage::readers::LogReader;
use ringkeeper_tools::offline::output::{DATA_BYTES, Out};
use ringkeeper_tools::offline::{Verdict, shell_quoted};

use crate::options::DumpOptions;
use crate::reading::{Reading, Step};
use crate::{apache, text};

pub fn run(options: &DumpOptions) -> Result<Verdict, Box<dyn Error>> {
    let is_terminal = io::stdout().is_terminal();
    let mut visit = |step: Step<'_>, out: &mut Out| print(options, options.human || is_terminal, step, out);
    let mut reading = Reading::new(&options.filter, &mut visit);
    reading.goes_beyond = options.beyond;
    reading.trusts_bytes = options.apache;
    match &options.paths[..] {
        [path] if options.follow => {
            reading.verdict = report_doubts(options);
            reading.follow(path)?;
        }
        _ if options.follow => return Err("-f follows one PATH: run the command once for each".into()),
        paths => reading.read(paths, is_terminal)?,
    }
    Ok(match reading.verdict {
        Verdict::Fine if !reading.out.is_closed() => report_doubts(options),
        verdict => verdict,
    })
}

fn print(options: &DumpOptions, is_human: bool, step: Step<'_>, out: &mut Out) -> io::Result<()> {
    match step {
        Step::FileBegins(reader) if options.apache => {
            let (dbid, version) = if let LogReader::Apache(it) = reader { (it.dbid, it.version) } else { (0, 2) };
            out.line(&format!("ZooKeeper Transactional Log File with dbid {dbid} txnlog format version {version}"))
        }
        Step::FileEnds(count) if options.apache => out.line(&format!("EOF reached after {count} txns.")),
        Step::Txn { file, entry, logged, is_checksum_wrong } if options.filter.wants(logged) => {
            if options.json {
                out.json(&text::value(logged, file, entry.position, options.data))
            } else if options.apache {
                let text = apache::text(logged, &entry.payload);
                // As in Apache's tool, such a record appears twice.
                out.text(&if is_checksum_wrong { format!("CRC ERROR - {text}{text}") } else { text })
            } else {
                out.line(&text::line(logged, options.data.unwrap_or(DATA_BYTES), is_human))
            }
        }
        _ => Ok(()),
    }
}

/// Prints why a server would not trust a data directory, unless its log reaches the last wanted transaction.
fn report_doubts(options: &DumpOptions) -> Verdict {
    let mut verdict = Verdict::Fine;
    let ends_before = |plan: &Plan, to| plan.verdict.get(Flaw::Broken).is_none() && to > plan.state.last();
    for path in &options.paths {
        let dirs = DataDirs::at(path, None);
        match open::is_data_dir(&dirs.snapshots).then(|| open::inspect_without_tree(&dirs)).transpose() {
            Ok(Some(plan)) if options.filter.to.is_none_or(|to| ends_before(&plan, to)) => {
                if let Some(why) = plan.verdict.at_least(Flaw::Blocked) {
                    eprintln!("{}: the data may be incomplete: {why}", shell_quoted(path));
                    verdict = Verdict::Found;
                } else if let Some(why) = plan.verdict.at_least(Flaw::Unproven) {
                    eprintln!("{why}");
                }
            }
            Ok(_) => {}
            Err(error) => eprintln!("{}: it is unknown whether the data is complete: {error}", shell_quoted(path)),
        }
    }
    verdict
}

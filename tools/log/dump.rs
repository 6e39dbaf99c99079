//! `dump`: prints the transactions, one per line.

use std::error::Error;
use std::io::{self, IsTerminal as _};

use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::open::{self, Flaw};
use ringkeeper_tools::offline::{Verdict, word};

use crate::options::DumpOptions;
use crate::printer::Printer;
use crate::{follow, reading};

pub fn run(options: &DumpOptions) -> Result<Verdict, Box<dyn Error>> {
    let mut printer = Printer::new(options);
    let verdict = match &options.paths[..] {
        [path] if options.follow => report_doubts(options).max(follow::run(path, &options.filter, &mut printer)?),
        _ if options.follow => return Err("-f follows one PATH: run the command once for each".into()),
        paths => reading::each_file(paths, &options.filter, io::stdout().is_terminal(), |log| printer.file(log))?,
    };
    printer.out.flush()?;
    Ok(match verdict.max(printer.verdict) {
        Verdict::Fine if !printer.out.is_closed() => report_doubts(options),
        verdict => verdict,
    })
}

/// Says why a server would not trust a data directory, unless its log reaches the last wanted transaction.
fn report_doubts(options: &DumpOptions) -> Verdict {
    let mut verdict = Verdict::Fine;
    for path in &options.paths {
        let dirs = DataDirs::at(path, None);
        match open::is_data_dir(&dirs.snapshots).then(|| open::inspect_without_tree(&dirs)).transpose() {
            Ok(Some(plan))
                if options
                    .filter
                    .to
                    .is_none_or(|to| plan.verdict.get(Flaw::Broken).is_none() && to > plan.state.last()) =>
            {
                if let Some(why) = plan.verdict.at_least(Flaw::Blocked) {
                    eprintln!("{}: the data may be incomplete: {why}", word(path));
                    verdict = Verdict::Found;
                } else if let Some(why) = plan.verdict.at_least(Flaw::Unproven) {
                    eprintln!("{why}");
                }
            }
            Ok(_) => {}
            Err(error) => eprintln!("{}: it is unknown whether the data is complete: {error}", word(path)),
        }
    }
    verdict
}

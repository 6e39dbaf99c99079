//! `dump`: prints the transactions, one per line.

use std::error::Error;
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::open;
use ringkeeper_tools::offline::{Verdict, word};

use crate::options::DumpOptions;
use crate::printer::Printer;
use crate::{follow, reading};

/// `named` has the paths as the user gave them, with a `dataDir` where the options have its `dataLogDir`.
pub fn run(options: &DumpOptions, named: &[PathBuf]) -> Result<Verdict, Box<dyn Error>> {
    let mut printer = Printer::new(options);
    let verdict = match &options.paths[..] {
        [path] if options.follow => {
            report_doubts(options, named).max(follow::run(path, &options.filter, &mut printer)?)
        }
        _ if options.follow => return Err("-f follows one PATH: run the command once for each".into()),
        paths => reading::each_file(paths, &options.filter, io::stdout().is_terminal(), |log| printer.file(log))?,
    };
    printer.out.flush()?;
    Ok(match verdict.max(printer.verdict) {
        Verdict::Fine if !printer.out.is_closed() => report_doubts(options, named),
        verdict => verdict,
    })
}

/// Says why a server would not trust a data directory, unless its log reaches the last wanted transaction.
fn report_doubts(options: &DumpOptions, named: &[PathBuf]) -> Verdict {
    let mut verdict = Verdict::Fine;
    for path in named.iter().filter(|path| path.is_dir()) {
        match open::inspect_without_tree(&DataDirs::at(path, None)) {
            Ok(Some(plan)) if options.filter.to.is_none_or(|to| plan.is_whole && to > plan.state.last()) => {
                if let Some(why) = plan.objection() {
                    eprintln!("{}: the data may be incomplete: {why}", word(path));
                    verdict = Verdict::Found;
                }
            }
            Ok(_) => {}
            Err(error) => eprintln!("{}: it is unknown whether the data is complete: {error}", word(path)),
        }
    }
    verdict
}

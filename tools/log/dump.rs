//! `dump`: prints the transactions, one per line.

use std::error::Error;
use std::io::{self, IsTerminal as _};

use ringkeeper_tools::offline::Verdict;

use crate::options::DumpOptions;
use crate::printer::Printer;
use crate::{follow, reading};

pub fn run(options: &DumpOptions) -> Result<Verdict, Box<dyn Error>> {
    let mut printer = Printer::new(options);
    let verdict = match &options.paths[..] {
        [path] if options.follow => follow::run(path, &options.filter, &mut printer)?,
        _ if options.follow => return Err("-f follows one PATH: run the command once for each".into()),
        paths => reading::each_file(paths, &options.filter, io::stdout().is_terminal(), |log| printer.file(log))?,
    };
    printer.out.flush()?;
    Ok(verdict.max(printer.verdict))
}

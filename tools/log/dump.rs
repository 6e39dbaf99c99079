//! `dump`: prints the transactions, one per line.

use std::error::Error;
use std::fs;
use std::io::{self, IsTerminal as _};

use ringkeeper_storage::readers::find_logs;
use ringkeeper_tools::offline::Verdict;
use ringkeeper_tools::offline::progress::Progress;

use crate::follow;
use crate::options::DumpOptions;
use crate::printer::Printer;

pub fn run(options: &DumpOptions) -> Result<Verdict, Box<dyn Error>> {
    if options.follow && options.paths.len() > 1 {
        return Err("-f follows one PATH: run the command once for each".into());
    }
    let mut printer = Printer::new(options);
    for path in &options.paths {
        let files = find_logs(path)?;
        if options.follow {
            follow::run(path, files, &mut printer)?;
            continue;
        }
        let bytes = files.iter().map(|file| fs::metadata(&file.path).map_or(0, |metadata| metadata.len()));
        let mut progress = Progress::new(bytes.sum(), io::stdout().is_terminal());
        for (i, file) in files.iter().enumerate() {
            if options.filter.may_be_in(file, files.get(i + 1)) {
                printer.file(file, &mut progress)?;
            }
            progress.file_done(fs::metadata(&file.path).map_or(0, |metadata| metadata.len()));
        }
    }
    printer.out.flush()?;
    Ok(printer.verdict)
}

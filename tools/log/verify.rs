//! `verify`: checks logs and backups.

use std::error::Error;

use ringkeeper_tools::offline::Verdict;
use ringkeeper_tools::offline::output::Out;
use ringkeeper_tools::offline::verify::verify;

use crate::options::VerifyOptions;

pub fn run(options: &VerifyOptions) -> Result<Verdict, Box<dyn Error>> {
    let mut out = Out::stdout();
    let mut verdict = Verdict::Fine;
    for path in &options.paths {
        verdict = verdict.max(verify(path, options.snapshots.as_deref(), options.json, &mut out)?);
    }
    out.flush()?;
    Ok(verdict)
}

//! The output of `dump`.

use std::error::Error;
use std::io::{self, IsTerminal as _};
use std::ops::ControlFlow;
use std::path::Path;

use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_storage::readers::{Break, Entry, Item, LogReader};
use ringkeeper_tools::offline::Verdict;
use ringkeeper_tools::offline::output::{DATA_BYTES, Out};

use crate::coverage::Coverage;
use crate::logged::Logged;
use crate::options::DumpOptions;
use crate::reading::OpenLog;
use crate::{apache, text};

/// The meaning of an incomplete record, if no later record proves damage.
const UNFINISHED: &str = "it is being written, or was when the server stopped";

/// Prints the selected transactions.
pub struct Printer<'a> {
    options: &'a DumpOptions,
    is_human: bool,
    pub out: Out,
    pub verdict: Verdict,
}

impl Printer<'_> {
    pub fn new(options: &DumpOptions) -> Printer<'_> {
        let is_human = options.human || io::stdout().is_terminal();
        Printer { options, is_human, out: Out::stdout(), verdict: Verdict::Fine }
    }

    /// Breaks when the reader of the output has closed it.
    pub fn file(&mut self, log: OpenLog<'_>) -> Result<ControlFlow<()>, Box<dyn Error>> {
        let OpenLog { file, reader, through, coverage, progress } = log;
        if let (true, LogReader::Apache(reader)) = (self.options.apache, &reader) {
            let (dbid, version) = (reader.dbid, reader.version);
            self.out
                .line(&format!("ZooKeeper Transactional Log File with dbid {dbid} txnlog format version {version}"))?;
        } else if self.options.apache {
            self.out.line("ZooKeeper Transactional Log File with dbid 0 txnlog format version 2")?;
        }
        let mut transactions = 0u64;
        loop {
            match reader.read()? {
                Item::Txn(entry) if entry.zxid > through => break,
                Item::Txn(entry) => {
                    coverage.add(&entry);
                    self.entry(&file.path, &entry)?;
                    transactions += 1;
                    progress.at(entry.end);
                    if self.out.is_closed() {
                        return Ok(ControlFlow::Break(()));
                    }
                }
                Item::Break(broken) => {
                    // As in Apache's tool, a wrong checksum does not end the dump, and the record appears twice.
                    if self.options.apache
                        && broken.is_checksum
                        && let LogReader::Apache(reader) = &mut *reader
                        && let Some(entry) = reader.take_broken()?
                    {
                        self.verdict = Verdict::Found;
                        coverage.add(&entry);
                        self.put(&file.path, &entry, true)?;
                        transactions += 1;
                        continue;
                    }
                    self.out.flush()?;
                    self.broken(&file.path, &broken, reader, coverage)?;
                    break;
                }
                Item::End => break,
            }
        }
        if self.options.apache {
            self.out.line(&format!("EOF reached after {transactions} txns."))?;
        }
        // What is missing is said after the transactions before it.
        self.out.flush()?;
        Ok(ControlFlow::Continue(()))
    }

    /// Prints a record.
    pub fn entry(&mut self, path: &Path, entry: &Entry) -> Result<(), Box<dyn Error>> {
        self.put(path, entry, false)
    }

    fn put(&mut self, path: &Path, entry: &Entry, is_checksum_wrong: bool) -> Result<(), Box<dyn Error>> {
        let txn = match LoggedTxn::decode(&entry.payload) {
            Ok(txn) => txn,
            Err(error) => {
                let (zxid, position) = (entry.zxid, entry.position);
                eprintln!("{} at byte {position}: the record of {zxid} is not a transaction: {error}", path.display());
                self.verdict = Verdict::Found;
                return Ok(());
            }
        };
        let logged = Logged { entry, txn };
        if self.options.filter.wants(&logged) {
            if self.options.json {
                self.out.json(&text::value(&logged, path, self.options.data))?;
            } else if self.options.apache {
                let text = apache::text(&logged);
                if is_checksum_wrong {
                    self.out.text(&format!("CRC ERROR - {text}"))?;
                }
                self.out.text(&text)?;
            } else {
                self.out.line(&text::line(&logged, self.options.data.unwrap_or(DATA_BYTES), self.is_human))?;
            }
        }
        Ok(())
    }

    /// Reports a break. Reads the rest of the file.
    fn broken(
        &mut self,
        path: &Path,
        broken: &Break,
        reader: &mut LogReader,
        coverage: &mut Coverage,
    ) -> Result<(), Box<dyn Error>> {
        let Break { position, what, is_torn, .. } = broken;
        if *is_torn {
            eprintln!("{} at byte {position}: {what}: {UNFINISHED}", path.display());
            return Ok(());
        }
        let is_native = matches!(reader, LogReader::Native(_));
        // A later record that was written when this place was durable proves damage.
        let (mut beyond, mut is_corrupt) = (0u64, !is_native);
        loop {
            match reader.read()? {
                Item::Txn(entry) => {
                    beyond += 1;
                    is_corrupt |= entry.durable.is_some_and(|durable| durable > *position);
                    if self.options.beyond {
                        coverage.add(&entry);
                        self.entry(path, &entry)?;
                    }
                }
                Item::Break(_) => {}
                Item::End => break,
            }
        }
        self.out.flush()?;
        let verdict = match is_corrupt {
            true => "the log is corrupt here",
            false => UNFINISHED,
        };
        let hint = if self.options.beyond { "are printed" } else { "are not printed (--beyond prints them)" };
        eprintln!(
            "{} at byte {position}: {what}: {verdict}; {beyond} complete records after it {hint}",
            path.display()
        );
        if is_corrupt {
            self.verdict = Verdict::Found;
        }
        Ok(())
    }
}

//! Selects transactions.

use std::cell::RefCell;

use ringkeeper_core::proto::txn::{LoggedTxn, Txn};
use ringkeeper_core::tree::path::is_within;
use ringkeeper_storage::readers::LogFile;
use ringkeeper_tools::offline::warn_of_pattern;
use ringkeeper_tools::path::pattern_note;

use crate::logged::type_name;
use crate::options::FilterOptions;

impl FilterOptions {
    /// Whether any transaction may be left out.
    pub fn is_set(&self) -> bool {
        let has_range = self.from.or(self.to).is_some() || self.since_ms.or(self.until_ms).is_some();
        has_range || !self.session.is_empty() || !self.types.is_empty() || !self.path.is_empty()
    }

    /// Whether all selected transactions are before this file.
    pub fn ends_before(&self, file: &LogFile) -> bool {
        self.to.is_some_and(|to| file.after >= to)
    }

    /// Whether all selected transactions are after this file, judging by the first one of the next file.
    pub fn begins_after(&self, file: &LogFile, next: Option<&LogFile>) -> bool {
        // A log of the other kind may overlap.
        let next = next.filter(|next| next.after > file.after && next.kind == file.kind);
        self.from.is_some_and(|from| next.and_then(LogFile::first).is_some_and(|first| first.zxid <= from))
    }

    /// To be called once for each transaction, in order. Warns of wanted deletes that the log does not show.
    pub fn wants(&self, logged: &LoggedTxn<'_>) -> bool {
        let LoggedTxn { header, txn, .. } = logged;
        let time = header.time.0;
        let is_in_range = self.from.is_none_or(|from| header.zxid >= from)
            && self.to.is_none_or(|to| header.zxid <= to)
            && self.since_ms.is_none_or(|since| time >= since)
            && self.until_ms.is_none_or(|until| time < until)
            && (self.session.is_empty() || self.session.contains(&header.session));
        if self.selects_ephemerals() {
            self.ephemerals.borrow_mut().observe(logged, &self.path, is_in_range);
        }
        self.unmatched_patterns.borrow_mut().retain(|top| !touches(txn, top));
        let has_path = || self.path.is_empty() || self.path.iter().any(|top| touches(txn, top));
        is_in_range && (self.types.is_empty() || self.has_type(txn)) && has_path()
    }

    /// Whether this part of a wanted multi has a wanted type.
    pub fn wants_part(&self, part: &Txn) -> bool {
        self.types.is_empty() || self.is_named("multi") || self.has_type(part)
    }

    pub fn wants_path(&self, path: &str) -> bool {
        self.path.is_empty() || self.path.iter().any(|top| is_within(path, top))
    }

    /// To be called before the first transaction.
    pub fn find_patterns(&mut self) {
        let patterns = self.path.iter().filter(|path| pattern_note(path).is_some());
        self.unmatched_patterns = RefCell::new(patterns.cloned().collect());
    }

    /// To be called at the end of the log. Warns only once.
    pub fn warn_of_unmatched_patterns(&self) {
        for path in self.unmatched_patterns.take() {
            warn_of_pattern(&path);
        }
    }

    /// Whether the result depends on the paths that a closeSession lists.
    fn selects_ephemerals(&self) -> bool {
        match self.is_named("closeSession") || self.types.is_empty() {
            true => !self.path.is_empty(),
            false => self.is_named("delete"),
        }
    }

    /// The types `create`, `delete` and `setData` stand for all transactions with that effect.
    fn has_type(&self, txn: &Txn) -> bool {
        self.is_named(&type_name(txn.type_code()))
            || match txn {
                Txn::Create { .. } => self.is_named("create"),
                Txn::Delete { .. } => self.is_named("delete"),
                Txn::CloseSession { paths: Some(paths) } => !paths.is_empty() && self.is_named("delete"),
                Txn::Reconfig { .. } => self.is_named("setData"),
                Txn::Multi(parts) => parts.iter().any(|part| self.has_type(part)),
                _ => false,
            }
    }

    fn is_named(&self, name: &str) -> bool {
        self.types.iter().any(|wanted| wanted == name)
    }
}

/// Whether a transaction names this znode, or one below it.
fn touches(txn: &Txn, top: &str) -> bool {
    match txn {
        Txn::Multi(parts) => parts.iter().any(|part| touches(part, top)),
        Txn::CloseSession { paths } => paths.iter().flatten().any(|path| is_within(path, top)),
        txn => txn.path().is_some_and(|path| is_within(path, top)),
    }
}

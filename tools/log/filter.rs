//! Selects transactions.

use ringkeeper_core::proto::txn::Txn;
use ringkeeper_storage::readers::LogFile;

use crate::logged::{Logged, type_code, type_name};
use crate::options::FilterOptions;

impl FilterOptions {
    /// Whether the file may contain selected transactions, judging by the beginning of the next file.
    pub fn may_be_in(&self, file: &LogFile, next: Option<&LogFile>) -> bool {
        let begins_too_late = self.to.is_some_and(|to| file.after >= to);
        // An unused segment has the beginning of the one before it, and a log of the other kind may overlap.
        let next = next.filter(|next| next.after > file.after && next.kind == file.kind);
        let ends_too_early = self.from.is_some_and(|from| next.is_some_and(|next| next.after < from));
        !begins_too_late && !ends_too_early
    }

    pub fn wants(&self, logged: &Logged<'_>) -> bool {
        let header = &logged.txn.header;
        let time = header.time.0;
        self.from.is_none_or(|from| logged.entry.zxid >= from)
            && self.to.is_none_or(|to| logged.entry.zxid <= to)
            && self.since_ms.is_none_or(|since| time >= since)
            && self.until_ms.is_none_or(|until| time < until)
            && (self.session.is_empty() || self.session.contains(&header.session))
            && (self.types.is_empty() || self.has_type(&logged.txn.txn, type_code(&logged.entry.payload)))
            && (self.path.is_empty() || self.has_path(&logged.txn.txn))
    }

    fn has_type(&self, txn: &Txn, code: i32) -> bool {
        let is_wanted = |code: i32| self.types.contains(&type_name(code));
        let parts = if let Txn::Multi(parts) = txn { &parts[..] } else { &[] };
        is_wanted(code) || parts.iter().any(|part| is_wanted(part.type_code()))
    }

    fn has_path(&self, txn: &Txn) -> bool {
        let is_wanted = |path: &str| {
            let is_below = |prefix: &String| {
                path.strip_prefix(prefix.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            };
            self.path.iter().any(is_below)
        };
        match txn {
            Txn::Multi(parts) => parts.iter().any(|part| self.has_path(part)),
            Txn::CloseSession { paths } => paths.iter().flatten().any(|path| is_wanted(path)),
            txn => txn.path().is_some_and(is_wanted),
        }
    }
}

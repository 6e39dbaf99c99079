//! Four-letter words: commands in place of a connection's first frame length.

use self::FourLetter::*;
use super::Cnxns;
use crate::types::CnxnId;

/// The known words (`FourLetterCommands`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FourLetter {
    /// The configuration.
    Conf,
    /// All connections.
    Cons,
    /// Resets the counters of connections.
    Crst,
    /// Size of the data directories.
    Dirs,
    /// Sessions, their ephemerals, and when connections expire.
    Dump,
    /// The environment of the process.
    Envi,
    /// The trace mask.
    Gtmk,
    /// Digests of the tree.
    Hash,
    /// Whether the server accepts writes.
    Isro,
    /// The members of the ensemble, as JSON. Apache's servers do not know this word.
    Memb,
    /// All figures.
    Mntr,
    /// Whether the server runs.
    Ruok,
    /// Resets the counters of the server.
    Srst,
    /// The state of the server.
    Srvr,
    /// The state of the server, and all connections.
    Stat,
    /// Sets the trace mask.
    Stmk,
    /// Watches by session.
    Wchc,
    /// Watches by path.
    Wchp,
    /// The number of watches.
    Wchs,
    /// Not a word: telnet sends this when it is interrupted. Never allowed.
    TelnetClose,
}

/// A word that waits for its answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PendingCommand {
    pub cnxn: CnxnId,
    pub word: FourLetter,
    /// The number after `stmk`, otherwise 0.
    pub mask: i64,
}

const TELNET_INTERRUPT: [u8; 4] = [0xff, 0xf4, 0xff, 0xfd];
/// Length of the number after `stmk`.
pub(super) const MASK_BYTES: usize = 8;

/// All words but `TelnetClose`, which is no text.
const WORDS: [(FourLetter, &str); 19] = [
    (Conf, "conf"),
    (Cons, "cons"),
    (Crst, "crst"),
    (Dirs, "dirs"),
    (Dump, "dump"),
    (Envi, "envi"),
    (Gtmk, "gtmk"),
    (Hash, "hash"),
    (Isro, "isro"),
    (Memb, "memb"),
    (Mntr, "mntr"),
    (Ruok, "ruok"),
    (Srst, "srst"),
    (Srvr, "srvr"),
    (Stat, "stat"),
    (Stmk, "stmk"),
    (Wchc, "wchc"),
    (Wchp, "wchp"),
    (Wchs, "wchs"),
];

impl FourLetter {
    /// The word with these bytes, or `None` if they are a frame length.
    pub fn from_wire(bytes: [u8; 4]) -> Option<FourLetter> {
        match bytes {
            TELNET_INTERRUPT => Some(TelnetClose),
            _ => FourLetter::all().find(|known| known.word().as_bytes() == bytes),
        }
    }

    pub fn word(self) -> &'static str {
        WORDS.iter().find(|(known, _)| *known == self).map_or("telnet close", |(_, word)| word)
    }

    /// All words that can be allowed.
    pub fn all() -> impl Iterator<Item = FourLetter> {
        WORDS.iter().map(|(known, _)| *known)
    }

    /// Whether the client's own shard can answer the word at once. Other words need files or other shards.
    pub fn is_quick(self) -> bool {
        match self {
            Envi | Gtmk | Isro | Ruok | Srvr | Stmk | Wchs | TelnetClose => true,
            Conf | Cons | Crst | Dirs | Dump | Hash | Memb | Mntr | Srst | Stat | Wchc | Wchp => false,
        }
    }

    /// Whether a number of 8 bytes follows the word.
    pub(super) fn has_mask(self) -> bool {
        self == Stmk
    }

    /// The answer while the server does not serve. `None` for words that still work.
    pub(super) fn while_not_serving(self) -> Option<String> {
        match self {
            Envi | Gtmk | Memb | Ruok | Stmk | TelnetClose => None,
            Isro => Some("null".to_owned()),
            _ => Some("This ZooKeeper instance is not currently serving requests\n".to_owned()),
        }
    }

    /// The answer to a word that is not allowed.
    pub(super) fn refusal(self, allowed: &[FourLetter]) -> Option<String> {
        let refused = !allowed.contains(&self);
        refused.then(|| format!("{} is not executed because it is not in the whitelist.\n", self.word()))
    }
}

impl Cnxns {
    /// Whether the socket has taken all of a word's reply so far. The caller then waits for the server, which does not
    /// count as silence. `None` if the connection is closed or closing.
    pub fn awaits_text(&mut self, id: CnxnId) -> Option<bool> {
        let cnxn = self.slots.get_mut(id).filter(|cnxn| cnxn.close.is_none())?;
        if cnxn.unsent() == 0 {
            cnxn.heard = self.now;
        }
        Some(cnxn.unsent() == 0)
    }

    /// Sends a part of a word's reply. [`Cnxns::finish_text`] sends the last.
    pub fn continue_text(&mut self, id: CnxnId, text: &[u8]) {
        if let Some(cnxn) = self.slots.get_mut(id) {
            cnxn.out.extend_from_slice(text);
            self.ready.push(id.slot);
        }
    }
}

//! Four-letter words on a client shard.

use std::rc::Rc;

use ringkeeper_core::cnxn::PendingCommand;

use super::ClientShard;
use crate::runtime;
use crate::shard::mesh::Queue;

/// The words that this shard has not answered yet.
#[derive(Default)]
pub(super) struct Words {
    slow: Queue<PendingCommand>,
}

impl ClientShard {
    /// Takes the words that connections have sent, and answers the quick ones.
    pub(super) fn take_words(&self) {
        let texts = self.cnxns.borrow_mut().take_texts();
        for asked in texts {
            if asked.word.is_quick() {
                let text = self.monitor.quick_word(&asked, self.number, &self.cnxns.borrow());
                self.cnxns.borrow_mut().answer_text(asked.cnxn, text.as_bytes());
            } else {
                self.words.slow.push(asked);
            }
        }
    }

    /// Answers four-letter words that read files or need other shards, one after the other. Never returns.
    pub(super) async fn answer_slow_words(self: Rc<Self>) {
        loop {
            let asked = self.words.slow.next().await;
            self.report(&mut self.cnxns.borrow_mut());
            let (monitor, number, now, wall) = (self.monitor.clone(), self.number, self.clock.now(), self.clock.wall());
            let text = runtime::blocking(move || monitor.slow_word(asked.word, number, now, wall)).await;
            self.cnxns.borrow_mut().answer_text(asked.cnxn, text.as_bytes());
            self.hand_on(None);
        }
    }
}

//! Connects the [data guard](ringkeeper_core::zab::guard) on the election shard to the disk and to the server's state.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use ringkeeper_core::node::elections::Event;
use ringkeeper_core::node::ordering::Engine;
use ringkeeper_core::types::ServerId;
use ringkeeper_core::zab::guard::{self, Guard, Save};
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::identity;

use crate::runtime;
use crate::shard::mesh::{Outbox, Queue};
use crate::shard::ordering::OrderingShard;

/// Starts the guard from the files in `dir`. Must precede the first election.
pub fn start(
    (me, dir): (ServerId, PathBuf),
    ordering_shard: &Rc<OrderingShard>,
    events: &Rc<Outbox<Event>>,
    saves: Rc<Queue<Save>>,
) -> Result<(), StorageError> {
    let (identity, positions) = (identity::load(&dir)?.unwrap_or_default(), identity::load_positions(&dir)?);
    if let Engine::Ensemble(peer) = &mut ordering_shard.ordering().borrow_mut().engine {
        peer.guard_commits(positions.own.zxid, identity.trust);
    }
    let guard = Guard::new(me, u64::from_ne_bytes(runtime::random()), identity, positions);
    events.send(Event::StartGuard(Box::new(guard)));
    runtime::spawn(tick(Rc::clone(ordering_shard), Rc::clone(events)));
    runtime::spawn(save(dir, saves, Rc::clone(events)));
    Ok(())
}

async fn tick(ordering_shard: Rc<OrderingShard>, events: Rc<Outbox<Event>>) {
    loop {
        runtime::sleep(Duration::from_millis(guard::TICK_MS)).await;
        if let Engine::Ensemble(peer) = &ordering_shard.ordering().borrow().engine {
            events.send(Event::Guard(peer.guard_tick()));
        }
    }
}

async fn save(dir: PathBuf, saves: Rc<Queue<Save>>, events: Rc<Outbox<Event>>) {
    let mut is_written = true;
    loop {
        let (save, dir) = (saves.next().await, dir.clone());
        let result = runtime::at_files(move || match save {
            Save::Identity(identity) => identity::save(&dir, &identity),
            Save::Positions(positions) => identity::save_positions(&dir, &positions, false),
        });
        let error = result.await.err();
        if let Some(error) = error.as_ref().filter(|_| is_written) {
            tracing::warn!("{error}. Trying again every second");
        }
        is_written = error.is_none();
        events.send(Event::Guard(guard::Event::Saved { is_written }));
    }
}

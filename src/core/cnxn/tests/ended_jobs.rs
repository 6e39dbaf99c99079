//! Jobs whose connection or tree ends between two steps.

use super::large_reads::{create_many, restore};
use super::*;
use crate::request::recent_changes::RecentChanges;

/// A world with a client that has restored some of its watches. Also returns another client, and the watched paths.
fn during_a_restore() -> (World, CnxnId, CnxnId, Vec<String>) {
    let mut world = World::new(Settings::default());
    let writer = world.client();
    let watcher = world.client();
    let paths = create_many(&mut world, writer, work::turn_units() + 1);
    let seen = world.cnxns.tree().zxid();
    restore(&mut world, watcher, seen, &paths);
    world.look();
    world.cnxns.run_deferred();
    assert!((1..paths.len()).contains(&world.cnxns.watches().count()));
    (world, watcher, writer, paths)
}

/// The xids of all that the client still gets, and why its connection is closed then.
fn remaining_output(world: &mut World, id: CnxnId) -> (Vec<i32>, Option<CloseReason>) {
    let mut xids = Vec::new();
    loop {
        xids.extend(world.replies(id).into_iter().map(|(xid, _)| xid));
        if !world.cnxns.has_deferred_work() {
            return (xids, world.cnxns.take_output(id, &mut Vec::new()));
        }
        world.cnxns.run_deferred();
    }
}

#[test]
fn a_restore_does_not_continue_on_another_tree() {
    for stops_serving_first in [true, false] {
        let (mut world, watcher, ..) = during_a_restore();
        if stops_serving_first {
            world.cnxns.stop_serving();
        }
        world.cnxns.drop_tree();
        assert_eq!(remaining_output(&mut world, watcher), (vec![], Some(CloseReason::NotServing)));
    }
}

#[test]
fn a_closing_connection_gets_no_reply_that_covers_a_dropped_event() {
    let (mut world, watcher, writer, paths) = during_a_restore();
    world.cnxns.close(watcher, CloseReason::Shed);
    world.request(writer, 2, OpCode::Delete, |body| {
        body.put_string(&paths[0]);
        body.put_int(-1);
    });
    world.settle();
    assert_eq!(remaining_output(&mut world, watcher), (vec![], Some(CloseReason::Shed)));
}

#[test]
fn replies_behind_an_ended_job_are_dropped_and_earlier_ones_are_sent() {
    let (mut world, lister) = with_a_long_list();
    world.create(lister, 1, "/before");
    world.request(lister, 2, OpCode::GetChildren, |body| {
        body.put_string("/");
        body.put_bool(false);
    });
    world.create(lister, 3, "/after");
    world.request(lister, 4, OpCode::CloseSession, |_| {});
    world.settle();
    world.cnxns.stop_serving();
    assert_eq!(remaining_output(&mut world, lister), (vec![1], Some(CloseReason::SessionClosed)));
}

#[test]
fn a_replay_whose_history_is_replaced_ends_without_a_reply() {
    let mut world = World::new(Settings::default());
    let writer = world.client();
    let watcher = world.client();
    let seen = world.cnxns.tree().zxid();
    let changes = create_many(&mut world, writer, work::turn_units()).len();
    world.request(watcher, -8, OpCode::SetWatches2, |body| {
        body.put_long(seen.0);
        for paths in [&[][..], &[], &[], &[], &["/"]] {
            body.put_vector(paths, |out, path| out.put_string(path));
        }
    });
    world.look();
    assert!(world.cnxns.has_runnable_reads());
    *world.cnxns.recent.lock() = RecentChanges::new(world.cnxns.tree().zxid());
    let (xids, reason) = remaining_output(&mut world, watcher);
    assert!(xids.len() < changes && !xids.contains(&-8));
    assert_eq!(reason, Some(CloseReason::HistoryLost));
}

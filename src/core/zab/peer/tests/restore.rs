//! A restored backup replaces the data of an ensemble.

use super::*;
use crate::zab::peer::restore::{epoch_after, last_of};

/// Three servers with a session, `/kept` and `/late`, and a backup from before `/late`.
fn with_backup() -> (Cluster, DataTree) {
    let mut c = Cluster::three();
    c.run(2);
    c.write(1, "/kept");
    let backup = c.servers[&3].peer().state().unwrap().0.clone();
    c.write(1, "/late");
    (c, backup)
}

fn begin(c: &mut Cluster, backup: DataTree) -> Zxid {
    let zxid = last_of(c.servers[&3].peer().check_restore().expect("it leads"));
    c.event(3, Event::RestoreBackup(Box::new(backup.begin_at(zxid))));
    zxid
}

#[test]
fn all_servers_get_the_restored_state_without_sessions() {
    let (mut c, backup) = with_backup();
    let elections = c.elections;
    let zxid = begin(&mut c, backup);
    c.run(2);
    assert_eq!(c.elections, elections, "there is no election");
    assert_eq!(c.leader(), 3);
    c.assert_everywhere("/kept", true);
    c.assert_everywhere("/late", false);
    c.assert_agreement();
    for server in c.servers.values() {
        let (data_tree, _) = server.peer().state().unwrap();
        assert_eq!((data_tree.tree().zxid(), data_tree.sessions().len()), (zxid, 0));
        assert_eq!(server.disk.state().tree().zxid(), zxid, "it is durable");
    }
    c.write(2, "/after");
    c.assert_everywhere("/after", true);
    // After a restart of all servers, the new state is there, and nothing of the old one.
    for id in 1..=3 {
        c.kill(id);
    }
    for id in 1..=3 {
        c.start(id);
    }
    c.run(3);
    c.assert_everywhere("/after", true);
    c.assert_everywhere("/late", false);
    c.assert_agreement();
}

/// It deletes the old files before it opens its port.
#[test]
fn the_others_wait_for_a_leader_with_much_data() {
    let (mut c, backup) = with_backup();
    let elections = c.elections;
    c.cut.extend([(1, 3), (2, 3)]);
    begin(&mut c, backup);
    c.run(3);
    c.cut.clear();
    c.run(4);
    assert_eq!((c.elections, c.leader()), (elections, 3));
    c.assert_everywhere("/late", false);
    c.assert_agreement();
}

#[test]
fn a_leader_that_ends_before_others_have_the_restored_state_loses_it() {
    let (mut c, backup) = with_backup();
    begin(&mut c, backup);
    assert!(c.servers[&3].disk.state().get("/kept").is_some(), "it is durable there");
    c.kill(3);
    c.run(3);
    c.write(2, "/on");
    c.start(3);
    c.run(4);
    assert!(c.modes().iter().all(|(_, mode)| mode.is_some()), "{:?}", c.modes());
    for path in ["/kept", "/late", "/on"] {
        c.assert_everywhere(path, true);
    }
    c.assert_agreement();
}

#[test]
fn a_backup_may_come_from_a_later_epoch() {
    let (mut c, backup) = with_backup();
    let old = Epoch(70).zxid().next();
    let backup = backup.begin_at(old);
    assert_eq!(epoch_after(old), Epoch(70));
    assert_eq!(epoch_after(last_of(Epoch(70))), Epoch(71));
    c.event(3, Event::SkipEpochs(epoch_after(old)));
    c.run(2);
    assert_eq!(c.leader(), 3);
    let zxid = begin(&mut c, backup);
    assert_eq!(zxid, last_of(Epoch(70)));
    c.run(2);
    c.write(1, "/after");
    c.assert_everywhere("/after", true);
    c.assert_everywhere("/late", false);
    c.assert_agreement();
}

/// The leader that skips epochs has fewer transactions than the others when it returns.
#[test]
fn skipped_epochs_cost_no_write() {
    let (mut c, _) = with_backup();
    c.cut.extend([(3, 1), (3, 2)]);
    c.event(3, Event::SkipEpochs(Epoch(70)));
    c.run(1);
    c.kill(3);
    c.cut.clear();
    c.run(4);
    c.write(2, "/on");
    c.start(3);
    c.run(8);
    assert!(c.modes().iter().all(|(_, mode)| mode.is_some()), "{:?}", c.modes());
    c.assert_everywhere("/on", true);
    c.assert_agreement();
}

#[test]
fn only_a_leader_without_apache_servers_can_restore() {
    let (mut c, backup) = with_backup();
    let refusal = |c: &Cluster, id| c.servers[&id].peer().check_restore().unwrap_err();
    assert_eq!(refusal(&c, 1), "this server does not lead: ask server 3");
    c.kill(1);
    c.strangers.insert(1);
    c.start(1);
    c.run(2);
    assert!(refusal(&c, 3).contains("an Apache server"), "{}", refusal(&c, 3));
    // Restoring in spite of the refusal has no effect.
    c.event(3, Event::RestoreBackup(Box::new(backup.begin_at(last_of(Epoch(1))))));
    c.run(1);
    c.assert_everywhere("/late", true);
}

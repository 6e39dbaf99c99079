//! An observer that returns to the same leadership does not send its writes again, whatever epoch and id it sees.

use super::observer_masters::{FIVE, master, started};
use super::*;

/// The transactions of an epoch.
const EPOCH: u32 = 6;

/// Server 4 forwards a sequential create. Its link breaks, and it is back before the commit. In its two elections it
/// is told of the `leaders`, although server 3 leads all the time. Returns how often the create is applied.
fn times_applied(masters: bool, rolls_over: bool, leaders: [i64; 2]) -> usize {
    let observing = ObserverSettings { masters, ..ObserverSettings::default() };
    let mut c = started(Cluster { observing, last_counter: EPOCH, ..Cluster::new(FIVE) });
    let reconnect = |c: &mut Cluster, leader| {
        c.break_links(4);
        c.cut.retain(|(_, to)| *to != 4);
        while c.servers[&4].serving.is_none() {
            c.elect_at(4, leader);
            c.deliver_all();
        }
    };
    reconnect(&mut c, leaders[0]);
    let session = c.open_session(4);
    c.cut.insert((master(&c, 4), 4));
    while rolls_over && c.epochs(3).1 == Epoch(1) {
        c.open_session(3);
    }
    for id in [1, 2] {
        c.server(id).disk_stuck = true;
    }
    c.create_as(4, session, 1, "/n-", 2);
    c.deliver_all();
    reconnect(&mut c, leaders[1]);
    for id in [1, 2] {
        c.server(id).disk_stuck = false;
    }
    c.deliver_all();
    c.assert_agreement();
    let (_, tree) = c.servers[&3].serving.as_ref().expect("it leads");
    ["/n-0000000000", "/n-0000000001"].into_iter().filter(|path| tree.get(path).is_some()).count()
}

#[test]
fn a_write_is_applied_once_across_an_epoch_rollover() {
    assert_eq!(times_applied(false, true, [3, 3]), 1);
    planted::plant(Some(Bug::RolloverTakenForFailover));
    assert_eq!(times_applied(false, true, [3, 3]), 2, "the planted bug is not found");
}

/// The result of its election was outdated when it reached the master.
#[test]
fn a_write_is_applied_once_if_an_observer_is_wrong_about_the_leader_of_its_master() {
    for rolls_over in [false, true] {
        assert_eq!(times_applied(true, rolls_over, [1, 3]), 1, "rollover: {rolls_over}");
    }
    // Behind a master, the connection also acquires its session again. Its write waits for that fence.
    planted::plant(Some(Bug::RolloverTakenForFailover));
    assert_eq!(times_applied(true, false, [1, 3]), 1, "the fence alone prevents the second copy");
}

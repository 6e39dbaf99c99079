//! Restores the counter of sequential names in an import, so that a queue continues in order.
//!
//! The counter of a znode is the number of children that were ever created below it. No request sets it, so an import
//! creates and deletes a child as often as needed, in transactions that leave nothing behind.

use ringkeeper_core::proto::client::Stat;
use ringkeeper_core::proto::op::CreateMode;
use ringkeeper_storage::offline::subtree::{FILLER, FILLERS_MAX, counter_warning};

use super::acl;
use crate::client::{Client, Error, Op, path};
use crate::failure::Failure;

/// Most bytes of one multi, because servers limit the size of a request.
const BATCH_BYTES_MAX: usize = 400 * 1024;
/// Bytes of a create and a delete in a multi, without their paths.
const PAIR_BYTES: usize = 80;

/// The number that the next sequential child gets. `cversion` counts creates and deletes, and wraps around.
pub fn counter(stat: &Stat) -> u32 {
    stat.cversion.wrapping_add(stat.num_children).cast_unsigned() / 2
}

/// Raises the counters of these znodes, the lowest first. Returns a warning for each that stays too low.
pub fn restore(client: &Client, mut wanted: Vec<(&str, u32)>) -> Vec<String> {
    wanted.sort_by_key(|(_, counter)| *counter);
    let mut budget = FILLERS_MAX;
    let warning = |(path, counter)| {
        let why = raise(client, path, counter, &mut budget).err()?.full_text();
        Some(counter_warning(path, counter, &why))
    };
    wanted.into_iter().filter_map(warning).collect()
}

fn raise(client: &Client, parent: &str, wanted: u32, budget: &mut u32) -> Result<(), Failure> {
    let Some(stat) = client.exists(parent, false)? else { return Ok(()) };
    let mut missing = wanted.saturating_sub(counter(&stat));
    let too_many = || Failure::malformed(format!("An import advances counters by at most {FILLERS_MAX} in total"));
    *budget = budget.checked_sub(missing).ok_or_else(too_many)?;
    let path = path::join(parent, FILLER);
    let acl = acl::open();
    let pairs_max = (BATCH_BYTES_MAX / (PAIR_BYTES + 2 * path.len())).max(1) as u32;
    while missing > 0 {
        let pairs = missing.min(pairs_max);
        let create = || Op::Create { path: &path, data: None, acl: &acl, mode: CreateMode::Persistent, ttl_ms: 0 };
        let ops: Vec<Op<'_>> = (0..pairs).flat_map(|_| [create(), Op::Delete { path: &path }]).collect();
        if let Some((_, code)) = client.start_multi(&ops).wait()? {
            return Err(Error::Keeper { code, path: Some(parent.to_owned()) }.into());
        }
        missing -= pairs;
    }
    Ok(())
}

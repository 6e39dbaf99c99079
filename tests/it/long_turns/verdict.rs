//! Judges the measurements of a job.
//!
//! A disturbance, such as a thread of the server that gets no core while a write needs it, hits only some attempts. A
//! walk is in all of them. So a job fails only if it exceeds the same limit in each of several attempts.

use std::collections::BTreeSet;

use super::bystanders::Measurement;
use super::bystanders::Quantity::{self, *};
use super::site::Site;
use super::{Job, exceptions};

pub const ATTEMPTS: usize = 4;

/// From N to 10 N, a wait or the extra memory may grow by this factor. That of a walk is 10.
const GROWTH_MAX: f64 = 3.0;
/// A shorter wait of a read passes, however it grows. This allows for a tick of the kernel's clock, and for a few steps
/// of a job that is smaller than that at N.
const READ_MS_NEGLIGIBLE: f64 = 16.0;
/// A write waits for a turn of the shard at each of its stages.
const WRITE_STAGES: f64 = 4.0;
/// The CPU time of a small request, on a server that is not optimized. If the site needs more, all negligible times
/// grow in proportion.
const SMALL_REQUEST_MS: f64 = 0.1;
const CPU_MS_NEGLIGIBLE: f64 = 1000.0;
const EXTRA_MIB_NEGLIGIBLE: f64 = 32.0;
/// The server proposes so many deletes of an expiry before it waits for a commit. Up to this size, a write can wait for
/// the whole job, so only two larger sites show whether that wait stops growing.
const UNCOMMITTED_DELETES_MAX: usize = 30_000;

pub const READ_MS_MAX: f64 = 50.0;
pub const WRITE_MS_MAX: f64 = 200.0;
/// `docs/running.md` plans twice the memory at rest, and this much more.
const PLANNED_EXTRA_MIB: f64 = 400.0;

/// Returns a line for each quantity that grows too fast from a tenth of the site's sizes, which `at_tenth` measures.
pub fn of_growth(job: &Job, site: &mut Site<'_>, mut at_tenth: impl FnMut() -> Measurement) -> Vec<String> {
    let slowness = (site.small_request_ms / SMALL_REQUEST_MS).max(1.0);
    let others_ms = SMALL_REQUEST_MS * (job.requests_per_session * site.sizes.sessions) as f64;
    let mut quantities = vec![Read, OrderingRead, Write, CpuTime, ExtraMemory];
    let ephemerals = site.sizes.sessions * site.sizes.ephemerals_per_session;
    if job.proposes_ahead && ephemerals / 10 <= UNCOMMITTED_DELETES_MAX {
        quantities.retain(|quantity| *quantity != Write);
    }
    judge(job, site, &quantities, |suspects, measured| {
        let mut of_tenth = None;
        let mut exceeded = Vec::new();
        for (quantity, bounds) in measured.iter().filter(|(quantity, _)| suspects.contains(quantity)) {
            let (negligible, growth_max) = match quantity {
                Read | OrderingRead => (slowness * (READ_MS_NEGLIGIBLE + others_ms), GROWTH_MAX),
                Write => (slowness * (WRITE_STAGES * READ_MS_NEGLIGIBLE + others_ms), GROWTH_MAX),
                // The job itself has ten times the work.
                CpuTime => (slowness * CPU_MS_NEGLIGIBLE, 10.0 * GROWTH_MAX),
                ExtraMemory => (EXTRA_MIB_NEGLIGIBLE, GROWTH_MAX),
                Memory | Elections => unreachable!("their growth is not judged"),
            };
            if bounds.lower <= negligible {
                continue;
            }
            let Some(small) = of_tenth.get_or_insert_with(&mut at_tenth).get(quantity) else { continue };
            if bounds.lower > growth_max * small.upper {
                exceeded.push((*quantity, format!("grows from {:.1} to {:.1}", small.upper, bounds.lower)));
            }
        }
        exceeded
    })
}

/// Returns a line for each quantity that exceeds its limit. `rest_mib` is the site's memory without a job.
pub fn of_limits(job: &Job, site: &mut Site<'_>, rest_mib: f64) -> Vec<String> {
    let planned_mib = 2.0 * rest_mib + PLANNED_EXTRA_MIB;
    let mut elections = 0.0;
    let mut failures = judge(job, site, &[Read, OrderingRead, Write, Memory], |suspects, measured| {
        elections += measured[&Elections].lower;
        let mut exceeded = Vec::new();
        for (quantity, bounds) in measured.iter().filter(|(quantity, _)| suspects.contains(quantity)) {
            let limit = match quantity {
                Read | OrderingRead => READ_MS_MAX,
                Write => WRITE_MS_MAX,
                Memory => planned_mib,
                CpuTime | ExtraMemory | Elections => unreachable!("they have no limit for each attempt"),
            };
            if bounds.lower > limit {
                exceeded.push((*quantity, format!("is {:.0}, above {limit:.0}", bounds.lower)));
            }
        }
        exceeded
    });
    if elections > 0.0 && !exceptions::allows(&job.name, Elections) {
        failures.push(format!("{site}, {}: {elections} elections", job.name));
    }
    failures
}

/// Runs a job until each of the quantities was within its limit once. `exceeded` gets those that are still suspect and
/// a measurement, and returns those that stay suspect, each with its numbers.
fn judge(
    job: &Job,
    site: &mut Site<'_>,
    quantities: &[Quantity],
    mut exceeded: impl FnMut(&BTreeSet<Quantity>, &Measurement) -> Vec<(Quantity, String)>,
) -> Vec<String> {
    let mut suspects: BTreeSet<Quantity> = quantities.iter().copied().collect();
    suspects.retain(|quantity| !exceptions::allows(&job.name, *quantity));
    let mut failures = Vec::new();
    for _ in 0..ATTEMPTS {
        let measured = (job.run)(site);
        let values: Vec<String> = measured.iter().map(|(name, it)| format!("{name:?} {:.0}", it.lower)).collect();
        println!("{site}, {}: {}", job.name, values.join(", "));
        failures = exceeded(&suspects, &measured);
        suspects = failures.iter().map(|(quantity, _)| *quantity).collect();
        if suspects.is_empty() {
            break;
        }
    }
    failures.iter().map(|(quantity, numbers)| format!("{site}, {}: {quantity:?} {numbers}", job.name)).collect()
}

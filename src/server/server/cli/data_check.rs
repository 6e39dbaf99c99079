//! What `check-config` says about the data.

use ringkeeper_storage::meta::identity;
use ringkeeper_storage::open::{Flaw, Outcome, Plan};
use ringkeeper_storage::snapshot;

use crate::config::Config;
use crate::config::running::ApacheProcess;
use crate::monitoring::health;
use crate::server::data;

/// Returns warnings, and why the server would not start. Loads the tree, unless a server has it in memory already.
pub(super) fn check(config: &Config) -> (Vec<String>, Option<String>) {
    let dirs = config.data_dirs();
    let mut warnings = Vec::new();
    let identity = identity::load(&dirs.snapshots).ok().flatten().unwrap_or_default();
    if let Some(ensemble) = config.ensemble.as_ref().filter(|ensemble| ensemble.data_guard) {
        let members = ensemble.view.current();
        if identity.has_moved(members) {
            warnings.push(data::HAS_MOVED.to_owned());
        }
        if identity.former_members(ensemble.my_id, members).is_some() {
            let what = "The voters have changed. This server will vote only beside at least half of the former ones";
            warnings.push(what.to_owned());
        }
    }
    let is_served = health::socket::is_served(&config.data_dir)
        || ApacheProcess::all().iter().any(|apache| apache.uses(&config.path));
    if is_served || !dirs.snapshots.is_dir() {
        return (warnings, None);
    } else if !dirs.log.is_dir() {
        let has_snapshot = snapshot::list_by_name(&dirs.snapshots).is_ok_and(|files| !files.is_empty());
        if has_snapshot {
            warnings.push(format!("{} is missing. Writes after the newest snapshot may be lost", dirs.log.display()));
        }
        return (warnings, None);
    }
    let doubt = |plan: &Plan| plan.verdict.at_least(Flaw::Doubted).map(str::to_owned);
    match data::inspect(config).map(|plan| (plan.outcome(data::role(config)), doubt(&plan))) {
        Ok((Outcome::Refuses(why), _)) => return (warnings, Some(why)),
        Ok((Outcome::SetsAside(why), _)) => {
            warnings.push(format!("{why}. The server will set its data aside, and copy the leader's"));
        }
        Ok((Outcome::Loads(Some(judgement)), doubt)) if !judgement.identity.trust.is_trusted() => {
            let why = judgement.why.or(doubt);
            warnings.extend(why.map(|why| format!("{why}. The server will not vote until it has caught up")));
        }
        Ok((Outcome::Loads(None), Some(why))) => warnings.push(format!("{why}. Acknowledged writes may be lost")),
        Ok((Outcome::Loads(_), _)) => {}
        Err(error) => warnings.push(format!("The data is not checked: {error}")),
    }
    (warnings, None)
}

//! `ringkeeper-pods`: what the Helm chart asks of Kubernetes from inside a pod.
//!
//! In the image, this name is a link to `ringkeeper-cli`. A program of its own would add 2 MB.

mod api;
mod replace;

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use api::Api;
use serde_json::json;

const NAME: &str = "ringkeeper-pods";

/// Asks Kubernetes about the pods of an ensemble, and replaces them. The Helm chart runs these commands.
#[derive(Parser)]
#[command(name = NAME, version)]
struct PodsOptions {
    #[command(subcommand)]
    command: PodsCommand,
}

#[derive(Subcommand)]
enum PodsCommand {
    /// Exit code 0 if the StatefulSet has no more place for this pod, so that its server should leave the ensemble.
    /// 1 if the pod will come back, and 2 if Kubernetes does not say.
    Leaves {
        /// The name of the StatefulSet
        set: String,
        /// The name of the pod, which ends in its number
        pod: String,
    },
    /// Exit code 0 if this server founds the ensemble: no other one has, or it has done so itself at an earlier start.
    Founds {
        /// The ConfigMap that stores the founder
        map: String,
        /// A name of this server's volume that no other volume has
        volume: String,
    },
    /// Replaces all pods that do not have the newest template in a rolling restart, the leader last. Afterwards,
    /// Kubernetes replaces pods by itself again.
    Replace {
        /// The name of the StatefulSet
        set: String,
        /// The port of the servers that answers `srvr`
        #[arg(long, default_value_t = 2181)]
        port: u16,
        /// A container, as JSON, that keeps the address of a pod for a moment after its server has ended. Clients that
        /// dial this address are then refused, and try another server. Otherwise, nobody answers them
        #[arg(long, value_name = "CONTAINER", value_parser = object)]
        keeper: Option<serde_json::Value>,
    },
}

fn object(text: &str) -> serde_json::Result<serde_json::Value> {
    serde_json::from_str(text)
}

/// Whether the program was started under this name.
pub fn is_this_process() -> bool {
    std::env::args_os().next().is_some_and(|name| Path::new(&name).ends_with(NAME))
}

pub fn main() -> ExitCode {
    match run(&PodsOptions::parse().command) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("{NAME}: {error}");
            ExitCode::from(2)
        }
    }
}

fn run(command: &PodsCommand) -> Result<ExitCode, Box<dyn Error>> {
    let api = Api::in_pod()?;
    match command {
        PodsCommand::Leaves { set, pod } => {
            let leaves = leaves(&api.get(&api.set(set))?, pod)?;
            Ok(ExitCode::from(u8::from(!leaves)))
        }
        PodsCommand::Founds { map, volume } => Ok(ExitCode::from(u8::from(!founds(&api, map, volume)?))),
        PodsCommand::Replace { set, port, keeper } => {
            replace::run(&api, set, *port, keeper.as_ref())?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Whether the pod's number is beyond the number of replicas. While the whole StatefulSet is deleted, no server leaves,
/// because a later installation continues with the same data.
fn leaves(set: &serde_json::Value, pod: &str) -> Result<bool, Box<dyn Error>> {
    let number = api::number(pod).ok_or_else(|| format!("{pod} does not end in a number"))?;
    let replicas = set["spec"]["replicas"].as_u64().ok_or("the StatefulSet has no number of replicas")?;
    let first = set["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
    Ok(set["metadata"]["deletionTimestamp"].is_null() && replicas > 0 && number >= first + replicas)
}

/// Stores this server as the founder, unless there is one.
fn founds(api: &Api, map: &str, volume: &str) -> Result<bool, Box<dyn Error>> {
    let path = api.map(map);
    let found = api.get(&path)?;
    let founder = &found["data"]["founder"];
    if founder.is_null() {
        // With its version, the change fails if somebody else has changed the ConfigMap meanwhile.
        let version = &found["metadata"]["resourceVersion"];
        api.change(&path, &json!({"metadata": {"resourceVersion": version}, "data": {"founder": volume}}))?;
        return Ok(true);
    }
    Ok(founder == volume)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use serde_json::json;

    use super::{PodsCommand, PodsOptions, leaves};

    #[test]
    fn a_container_is_an_object() {
        let words = ["ringkeeper-pods", "replace", "zookeeper", "--keeper", r#"{"name": "a"}"#];
        let PodsCommand::Replace { keeper: Some(keeper), .. } = PodsOptions::parse_from(words).command else {
            panic!()
        };
        assert_eq!(keeper, json!({"name": "a"}));
    }

    #[test]
    fn a_server_leaves_only_if_its_pod_does_not_return() {
        let set = json!({"metadata": {}, "spec": {"replicas": 3}});
        assert!(!leaves(&set, "zookeeper-2").unwrap());
        assert!(leaves(&set, "zookeeper-3").unwrap());
        assert!(leaves(&set, "zookeeper-10").unwrap());
        assert!(leaves(&set, "zookeeper").is_err());
    }

    #[test]
    fn no_server_leaves_if_all_pods_go() {
        let none = json!({"metadata": {}, "spec": {"replicas": 0}});
        assert!(!leaves(&none, "zookeeper-0").unwrap());
        let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "spec": {"replicas": 1}});
        assert!(!leaves(&deleted, "zookeeper-2").unwrap());
    }
}

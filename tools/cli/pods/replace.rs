//! Rolling restart of a StatefulSet: replaces its pods one at a time, the leader last, so that there is only one
//! failover.
//!
//! Kubernetes itself always begins with the highest ordinal, which is often the leader. The chart prevents that by a
//! partition. While this program works, the StatefulSet has the strategy `OnDelete` instead: a pod gets the new
//! template when somebody deletes it.

use std::error::Error;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::api::Api;

/// How often the state of the pods is read.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long a server may take to answer `srvr`.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the container that keeps a pod's address may take to start. Its image may be missing on the node, and the
/// new pod needs it too.
const KEEPER_TIMEOUT: Duration = Duration::from_secs(60);

/// The name under which Kubernetes records the changes of this program.
const FIELD_MANAGER: &str = "ringkeeper-pods";

/// What decides when a pod is replaced.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Pod {
    number: u64,
    uid: Value,
    /// Its server runs. Otherwise it may lack its image, for example.
    is_running: bool,
    /// Its server answers clients.
    is_ready: bool,
    /// It has the newest template.
    is_current: bool,
    leads: bool,
    /// Its server ends as soon as Kubernetes deletes the pod, while the service may still send clients there.
    ends_at_once: bool,
}

/// The next step.
#[derive(PartialEq, Eq, Debug)]
enum Step<'a> {
    Replace(&'a Pod),
    /// Until all pods are ready again.
    Wait,
    Done,
}

pub fn run(api: &Api, set: &str, port: u16, keeper: Option<&Value>) -> Result<(), Box<dyn Error>> {
    let path = api.set(set);
    let began = Instant::now();
    set_strategy(api, &path, &json!({"type": "OnDelete", "rollingUpdate": null}))?;
    let mut printed = String::new();
    loop {
        let object = api.get(&path)?;
        let replicas = object["spec"]["replicas"].as_u64().unwrap_or(1);
        // Until Kubernetes has seen the new template, `updateRevision` names the old one.
        let is_seen = object["status"]["observedGeneration"] == object["metadata"]["generation"];
        let pods = pods(api, set, replicas, &object["status"]["updateRevision"], port)?;
        match next(&pods, replicas) {
            _ if !is_seen => {}
            Step::Done => break,
            Step::Wait => {
                let waits =
                    (0..replicas).filter(|number| !pods.iter().any(|pod| pod.number == *number && pod.is_ready));
                let names: Vec<String> = waits.map(|number| format!("{set}-{number}")).collect();
                let line = format!("waiting until {} is ready", names.join(", "));
                if line != printed {
                    println!("{line}");
                    printed = line;
                }
            }
            Step::Replace(pod) => {
                let role = if pod.leads { ", which leads" } else { "" };
                println!("replacing {set}-{}{role}", pod.number);
                let path = api.pod(&format!("{set}-{}", pod.number));
                if pod.is_running
                    && pod.ends_at_once
                    && let Some(keeper) = keeper
                    && let Err(error) = keep_address(api, &path, keeper)
                {
                    println!("some clients may wait for {set}-{} after its end: {error}", pod.number);
                }
                api.delete(&path, &pod.uid)?;
            }
        }
        thread::sleep(INTERVAL);
    }
    set_strategy(api, &path, &json!({"type": "RollingUpdate"}))?;
    println!("all {set} pods are new and ready after {} s", began.elapsed().as_secs());
    Ok(())
}

/// Changes the update strategy, and gives up the ownership of these fields. Helm 4 uses server-side apply, and would
/// refuse the next rollback or upgrade that changes them.
fn set_strategy(api: &Api, set: &str, strategy: &Value) -> Result<(), Box<dyn Error>> {
    let as_manager = format!("{set}?fieldManager={FIELD_MANAGER}");
    api.change(&as_manager, &json!({"spec": {"updateStrategy": strategy}}))?;
    let object = api.get(set)?;
    let managers = object["metadata"]["managedFields"].as_array().map_or(&[][..], Vec::as_slice);
    let others: Vec<&Value> = managers.iter().filter(|entry| entry["manager"] != FIELD_MANAGER).collect();
    api.change(&as_manager, &json!({"metadata": {"managedFields": others}}))
}

/// Adds the container to a pod, and waits until it runs.
fn keep_address(api: &Api, pod: &str, keeper: &Value) -> Result<(), Box<dyn Error>> {
    api.add_container(pod, keeper)?;
    let began = Instant::now();
    loop {
        let object = api.get(pod)?;
        let states = object["status"]["ephemeralContainerStatuses"].as_array().map_or(&[][..], Vec::as_slice);
        let state = states.iter().find(|state| state["name"] == keeper["name"]).map_or(&Value::Null, |it| &it["state"]);
        if !state["running"].is_null() {
            return Ok(());
        }
        if !state["terminated"].is_null() || began.elapsed() > KEEPER_TIMEOUT {
            return Err(format!("the container that keeps its address does not run: {state}").into());
        }
        thread::sleep(INTERVAL);
    }
}

/// A pod is replaced only while all others exist and the new ones are ready. One whose server does not run is replaced
/// at once, because the others may need it for a quorum.
fn next(pods: &[Pod], replicas: u64) -> Step<'_> {
    let old = pods.iter().filter(|pod| !pod.is_current);
    if let Some(down) = old.clone().find(|pod| !pod.is_running) {
        return Step::Replace(down);
    }
    if pods.len() as u64 != replicas || pods.iter().any(|pod| pod.is_current && !pod.is_ready) {
        return Step::Wait;
    }
    old.max_by_key(|pod| (!pod.is_ready, !pod.leads, pod.number)).map_or(Step::Done, Step::Replace)
}

/// The pods that exist. One that is about to end counts as not existing.
fn pods(api: &Api, set: &str, replicas: u64, newest: &Value, port: u16) -> Result<Vec<Pod>, Box<dyn Error>> {
    let mut pods = Vec::new();
    for number in 0..replicas {
        let Some(pod) = api.find(&api.pod(&format!("{set}-{number}")))? else { continue };
        if !pod["metadata"]["deletionTimestamp"].is_null() {
            continue;
        }
        let conditions = pod["status"]["conditions"].as_array().map_or(&[][..], Vec::as_slice);
        let containers = pod["status"]["containerStatuses"].as_array().map_or(&[][..], Vec::as_slice);
        let address = pod["status"]["podIP"].as_str().and_then(|address| address.parse().ok());
        pods.push(Pod {
            number,
            uid: pod["metadata"]["uid"].clone(),
            is_running: !containers.is_empty() && containers.iter().all(|one| !one["state"]["running"].is_null()),
            is_ready: conditions.iter().any(|state| state["type"] == "Ready" && state["status"] == "True"),
            is_current: pod["metadata"]["labels"]["controller-revision-hash"] == *newest,
            leads: address.is_some_and(|address| leads(address, port)),
            ends_at_once: (pod["spec"]["containers"].as_array())
                .is_some_and(|all| all.iter().all(|one| one["lifecycle"]["preStop"].is_null())),
        });
    }
    Ok(pods)
}

/// Queries a server's mode. One that does not answer does not lead.
fn leads(address: IpAddr, port: u16) -> bool {
    let query = || {
        let mut socket = TcpStream::connect_timeout(&SocketAddr::new(address, port), RESPONSE_TIMEOUT)?;
        socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        socket.write_all(b"srvr")?;
        let mut response = String::new();
        socket.read_to_string(&mut response).map(|_| response)
    };
    query().is_ok_and(|response| response.contains("Mode: leader"))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::{Pod, Step, next};

    /// Each word is a pod: `old` or `new`, with `!` if it is not ready, `!!` if it does not even run, and `*` if it
    /// leads. `-` is a pod that does not exist.
    #[track_caller]
    fn check(pods: &str, replicas: u64, expected: &str) {
        let pods: Vec<Pod> = pods
            .split(' ')
            .enumerate()
            .filter(|(_, word)| *word != "-")
            .map(|(number, word)| Pod {
                number: number as u64,
                uid: Value::Null,
                is_running: !word.contains("!!"),
                is_ready: !word.contains('!'),
                is_current: word.starts_with("new"),
                leads: word.contains('*'),
                ends_at_once: false,
            })
            .collect();
        let found = match next(&pods, replicas) {
            Step::Replace(pod) => format!("replace {}", pod.number),
            Step::Wait => "wait".to_owned(),
            Step::Done => "done".to_owned(),
        };
        assert_eq!(found, expected);
    }

    #[test]
    fn the_leader_is_replaced_last() {
        check("old old old*", 3, "replace 1");
        check("old new! old*", 3, "wait");
        check("old - old*", 3, "wait");
        check("old new old*", 3, "replace 0");
        check("new new old*", 3, "replace 2");
        check("new* new new", 3, "done");
    }

    #[test]
    fn servers_that_do_not_serve_go_first() {
        check("old! old old*", 3, "replace 0");
        check("old! new! old*", 3, "wait");
        check("old!! old!! new!", 3, "replace 0");
        check("- old!! new!", 3, "replace 1");
        check("old", 1, "replace 0");
    }
}

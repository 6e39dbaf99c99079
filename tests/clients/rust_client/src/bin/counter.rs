//! Writes with the crate `zookeeper-client`, and counts what it loses. `leader_kills.py` describes input and output.

use std::io::Read;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::Arc;
use std::time::{Duration, Instant};

use zookeeper_client::{Acls, Client, CreateMode, SessionState};

#[tokio::main]
async fn main() -> Result<(), zookeeper_client::Error> {
    let arguments: Vec<String> = std::env::args().collect();
    let (servers, path) = (&arguments[1], &arguments[2]);
    let client = Client::connect(servers).await?;
    let (lost, is_over) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicBool::new(false)));
    let (mut states, counted) = (client.state_watcher(), Arc::clone(&lost));
    tokio::spawn(async move {
        loop {
            let state = states.changed().await;
            counted.fetch_add(u32::from(state == SessionState::Disconnected), Relaxed);
            if state.is_terminated() {
                break;
            }
        }
    });
    client.create(path, b"", &CreateMode::Persistent.with_acls(Acls::anyone_all())).await?;
    println!("{:#x}", client.session_id().0);
    let ended = Arc::clone(&is_over);
    std::thread::spawn(move || {
        // A byte ends the load.
        let _ = std::io::stdin().read(&mut [0]);
        ended.store(true, Relaxed);
    });
    let (mut writes, mut failed, mut longest, mut answered) = (0, 0, Duration::ZERO, Instant::now());
    while !is_over.load(Relaxed) {
        match client.set_data(path, b"", None).await {
            Ok(_) => {
                writes += 1;
                longest = longest.max(answered.elapsed());
                answered = Instant::now();
            }
            Err(_) => failed += 1,
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    println!("{writes} {failed} {} {}", lost.load(Relaxed), longest.as_millis());
    std::process::exit(0)
}

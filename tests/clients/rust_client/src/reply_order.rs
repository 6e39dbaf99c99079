//! Tests with the crate `zookeeper-async`, which matches replies to requests by their order, not by their xids.

use std::time::Duration;

use zookeeper_async::{Acl, CreateMode, WatchedEvent, ZooKeeper};

use crate::{Env, TestResult};

const SESSION_TIMEOUT: Duration = Duration::from_secs(12);
/// The crate pings after two thirds of the session timeout.
const PING_DUE: Duration = Duration::from_millis(8_200);
/// Each client sends its ping directly behind its write with a probability of one half.
const CLIENTS: usize = 20;

/// The crate takes an early reply to a ping for the reply to the write before it, which then fails.
pub async fn a_write_succeeds_with_a_ping_behind_it(env: Env) -> TestResult {
    let run = move || tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(write_and_ping(env));
    tokio::task::spawn_blocking(run).await?
}

/// Must run on a single thread, which it blocks until the writes and the pings of all clients are due together.
async fn write_and_ping(env: Env) -> TestResult {
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let client = ZooKeeper::connect(&env.at(&env.server), SESSION_TIMEOUT, |_: WatchedEvent| {}).await?;
        let path =
            client.create("/n-", Vec::new(), Acl::open_unsafe().clone(), CreateMode::EphemeralSequential).await?;
        clients.push((client, path));
    }
    let write = |(client, path): (ZooKeeper, String)| async move {
        tokio::time::sleep(PING_DUE / 2).await;
        let stat = client.set_data(&path, vec![7; 4096], Some(0)).await?;
        assert_eq!(client.get_data(&path, false).await?.1.mzxid, stat.mzxid);
        client.close().await
    };
    let writers: Vec<_> = clients.into_iter().map(write).map(tokio::spawn).collect();
    // The writers start their timers.
    tokio::task::yield_now().await;
    std::thread::sleep(PING_DUE);
    for writer in writers {
        writer.await??;
    }
    Ok(())
}

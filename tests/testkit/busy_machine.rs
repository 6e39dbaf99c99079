//! Keeps the timeouts of the server from failing a test on a busy machine.

use crate::{Client, create_ephemeral, new_session, wait_for};

/// The timeout of a test's session. A [`Client`] sends no pings, so this must outlast the test. It is longer than
/// [`WAIT_TIMEOUT`](crate::WAIT_TIMEOUT), so that an expiry cannot close a connection that a test expects to be closed.
pub const SESSION_TIMEOUT_MS: i32 = 1_200_000;

/// Opens a session. Like any client, it tries again: a member refuses connections while it has not heard from a quorum
/// lately.
#[track_caller]
pub fn open_session(address: &str, timeout_ms: i32) -> Client {
    wait_for("a session", || Client::connect_with(address, &new_session(timeout_ms)))
}

/// Opens a session with an ephemeral znode. Begins again if a short session expires before it has the znode.
#[track_caller]
pub fn open_session_with_ephemeral(address: &str, timeout_ms: i32, path: &str) -> Client {
    wait_for("a session with an ephemeral", || {
        let mut client = open_session(address, timeout_ms);
        (client.try_call(&create_ephemeral(path))?.err == 0).then_some(client)
    })
}

/// Repeats `round` until it returns a result. This is for a scenario that races with a timeout of the program, such as
/// that of a session. A round returns `None` if the machine was too slow for it, and panics if the program is wrong.
#[track_caller]
pub fn repeat<T>(what: &str, mut round: impl FnMut() -> Option<T>) -> T {
    const ROUNDS_MAX: usize = 30;
    let result = (0..ROUNDS_MAX).find_map(|_| round());
    let Some(result) = result else { panic!("tried {ROUNDS_MAX} times in vain for {what}") };
    result
}

//! TLS code that client and quorum connections share: the handshake, and reloading keystores and truststores.
//!
//! A handshake needs up to a few milliseconds of CPU time, mostly for signatures. A helper thread does this, one
//! handshake at a time, so that other connections do not wait.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, ready};

use futures_lite::AsyncRead;
use ringkeeper_security::tls::channel::{BUFFER_MIN, Channel, io_error};
use ringkeeper_security::tls::context::{Problem, RELOAD_INTERVAL};
use ringkeeper_security::tls::revocation::Revocation;
use ringkeeper_security::tls::trust;

use crate::runtime::{self, Semaphore, TcpStream};
use crate::shard::secured::send;

/// Greatest size of one read during a handshake. The channel keeps several of them.
const READ_BYTES: usize = 16 << 10;

/// Reloads changed stores and revocation lists for new connections. `names` are their names for the log. Never returns.
pub async fn reload_stores(
    refresh: impl Fn() -> Option<Result<(), Problem>> + Clone + Send + 'static,
    revocation: Option<Arc<Revocation>>,
    names: [&str; 2],
) {
    loop {
        runtime::sleep(RELOAD_INTERVAL).await;
        follow(refresh.clone(), names[0]).await;
        if let Some(revocation) = revocation.clone() {
            follow(move || revocation.refresh(), names[1]).await;
        }
    }
}

/// Logs whether `refresh` has reloaded its files.
async fn follow(refresh: impl FnOnce() -> Option<Result<(), Problem>> + Send + 'static, what: &str) {
    match runtime::blocking(refresh).await {
        None => {}
        Some(Ok(())) => tracing::info!("{what} were reloaded for new connections"),
        Some(Err(problem)) => tracing::error!("{problem}. New connections use the previous stores"),
    }
}

/// Runs a handshake. Returns the text that has arrived behind it.
pub async fn run_handshake(
    stream: &mut TcpStream,
    mut channel: Channel,
    permits: &Rc<Semaphore>,
) -> io::Result<(Channel, Vec<u8>)> {
    let mut early = Vec::new();
    let mut is_first_step = channel.sends_first();
    while channel.is_handshaking() {
        if !std::mem::take(&mut is_first_step) {
            receive(stream, &mut channel).await?;
        }
        let opened;
        (channel, opened) = take_step(channel, permits).await;
        // All records of a step are sent in one write, also an alert.
        let sent = poll_fn(|cx| send(stream, &mut channel, cx)).await;
        early.extend(opened.map_err(|error| io::Error::new(io::ErrorKind::PermissionDenied, trust::explain(&error)))?);
        sent?;
    }
    Ok((channel, early))
}

/// Computes the next step of a handshake on a helper thread, in turn with other handshakes. Returns the text behind it.
async fn take_step(mut channel: Channel, permits: &Rc<Semaphore>) -> (Channel, Result<Vec<u8>, rustls::Error>) {
    let permit = permits.acquire_static_permit(1).await.ok();
    let compute = move || {
        let mut buffer = vec![0; BUFFER_MIN];
        let opened = channel.open(&mut buffer, 0).map(|text| buffer[..text].to_vec());
        (channel, opened)
    };
    // If the connection is given up, the helper thread still computes, and the next handshake has to wait for it.
    let computed = runtime::spawn(async move {
        let opened = runtime::computing(compute).await;
        drop(permit);
        opened
    });
    computed.await.expect("it is never cancelled")
}

/// Waits for records, and stores them in `channel`.
async fn receive(stream: &mut TcpStream, channel: &mut Channel) -> io::Result<()> {
    poll_fn(|cx| {
        let mut room = [0; READ_BYTES];
        let got = ready!(Pin::new(&mut *stream).poll_read(cx, &mut room))?;
        Poll::Ready(match got {
            0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the other end closed the connection")),
            got => channel.keep(&room[..got]).map_err(io_error),
        })
    })
    .await
}

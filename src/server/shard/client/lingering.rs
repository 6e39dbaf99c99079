//! Closes the connection of a four-letter word without losing the end of its reply.
//!
//! The server reads only the word, but its newline may arrive separately. If a socket is closed with unread input, or
//! gets input afterwards, the kernel resets the connection and discards what it has not sent yet. So the server closes
//! only its output, and reads until the client has closed too.

use std::net::Shutdown;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::{AsyncReadExt as _, future};

use crate::runtime::{self, TcpStream};
use crate::shard::secured::Stream;

/// Sockets of a shard that wait for their clients. They no longer count as connections, and so take reserved files.
/// A further one is closed as soon as the input that has arrived is read.
const SOCKETS_MAX: usize = 4;
/// After this time the socket is closed. The kernel still sends the rest, unless more input arrives.
const LINGER_MAX: Duration = Duration::from_secs(2);
/// The socket is also closed after so many reads of [`READ_BYTES`].
const READS_MAX: usize = 8;
const READ_BYTES: usize = 512;

/// The lingering sockets of a shard. Each has a reference.
#[derive(Default)]
pub(super) struct Lingering(Rc<()>);

impl Lingering {
    /// Ends a connection whose reply is written. Does not wait.
    pub(super) fn close(&self, mut stream: Stream) {
        let place = (Rc::strong_count(&self.0) <= SOCKETS_MAX).then(|| Rc::clone(&self.0));
        runtime::spawn(async move {
            if stream.shutdown(Shutdown::Write).await.is_err() {
                return;
            }
            let reading = discard_input(stream.into_tcp());
            if place.is_some() {
                future::or(reading, runtime::sleep(LINGER_MAX)).await;
            } else {
                future::poll_once(reading).await;
            }
        });
    }
}

async fn discard_input(mut stream: TcpStream) {
    let mut buffer = [0; READ_BYTES];
    for _ in 0..READS_MAX {
        if !matches!(stream.read(&mut buffer).await, Ok(1..)) {
            return;
        }
    }
}

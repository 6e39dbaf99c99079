//! A connection between a leader and a learner, with one task for each direction.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;

use bytes::BytesMut;
use futures_lite::future::poll_fn;
use futures_lite::{AsyncRead as _, AsyncWrite as _};
use ringkeeper_core::planted::{self, Bug};
use ringkeeper_security::tls::channel::BUFFER_MIN;

use crate::runtime::Rounds;
use crate::shard::secured::Stream;

/// Greatest size of one read or write.
pub const CHUNK_BYTES: usize = 256 << 10;
/// Least buffer for a read.
const ROOM_BYTES_MIN: usize = BUFFER_MIN;

/// The connection, which both tasks share.
#[derive(Clone)]
pub struct LearnerStream(Rc<RefCell<Stream>>);

impl LearnerStream {
    pub fn new(stream: Stream) -> LearnerStream {
        LearnerStream(Rc::new(RefCell::new(stream)))
    }

    /// Reads once. Also returns whether there was no data at first, so that the task had to wait.
    async fn read(&self, room: &mut [u8]) -> io::Result<(usize, bool)> {
        let mut waited = false;
        let read = poll_fn(|cx| {
            let polled = Pin::new(&mut *self.0.borrow_mut()).poll_read(cx, room);
            waited |= polled.is_pending();
            polled
        });
        let got = read.await?;
        Ok((got, waited))
    }

    /// Reads once. `bytes` gets the used part of `room` without a copy, and packets keep that memory. The rest of
    /// `room` is for the next read.
    pub async fn fill(&self, rounds: &Rounds, room: &mut BytesMut, bytes: &mut BytesMut) -> io::Result<()> {
        if room.len() < ROOM_BYTES_MIN {
            *room = BytesMut::zeroed(CHUNK_BYTES);
        }
        let (got, waited) = self.read(room).await?;
        if got == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the other end closed the connection"));
        }
        bytes.unsplit(room.split_to(got));
        // The next read may not wait either. Without a yield, the shard would do nothing else until a whole snapshot is
        // copied.
        let mut must_yield = !waited;
        if planted::is(Bug::ReadWithoutPause) {
            must_yield = false;
        }
        if must_yield {
            rounds.pass().await;
        }
        Ok(())
    }

    pub async fn write_all(&self, bytes: &[u8]) -> io::Result<()> {
        self.write_pieces(&mut [IoSlice::new(bytes)]).await
    }

    pub async fn write_pieces(&self, mut pieces: &mut [IoSlice<'_>]) -> io::Result<()> {
        // Skip empty pieces.
        IoSlice::advance_slices(&mut pieces, 0);
        while !pieces.is_empty() {
            match poll_fn(|cx| Pin::new(&mut *self.0.borrow_mut()).poll_write_vectored(cx, pieces)).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                sent => IoSlice::advance_slices(&mut pieces, sent),
            }
        }
        Ok(())
    }

    pub async fn close(&self) {
        let _ = poll_fn(|cx| Pin::new(&mut *self.0.borrow_mut()).poll_close(cx)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::io::Write as _;
    use std::net;
    use std::thread;
    use std::time::Duration;

    use super::*;
    use crate::runtime::{self, TcpStream};

    #[test]
    fn the_shard_does_other_work_while_a_snapshot_arrives() {
        const SNAPSHOT_BYTES: usize = 32 << 20;
        const DECODING: Duration = Duration::from_millis(2);
        for runtime in runtime::available() {
            runtime::choose(runtime);
            let leader = net::TcpListener::bind("127.0.0.1:0").unwrap();
            let addr = leader.local_addr().unwrap();
            let sending =
                thread::spawn(move || leader.accept().unwrap().0.write_all(&vec![7; SNAPSHOT_BYTES]).unwrap());
            let reads_alone_max = runtime::run(async move {
                let others = Rc::new(Cell::new(0));
                let counted = Rc::clone(&others);
                let other_work = runtime::spawn(async move {
                    let rounds = Rounds::default();
                    loop {
                        rounds.pass().await;
                        counted.set(counted.get() + 1);
                    }
                });
                let stream = TcpStream::connect_timeout(addr, ringkeeper_testkit::WAIT_TIMEOUT).await.unwrap();
                let stream = LearnerStream::new(Stream::Plain(stream));
                let rounds = Rounds::default();
                let mut room = BytesMut::new();
                let mut left = SNAPSHOT_BYTES;
                let mut reads_alone = 0;
                let mut reads_alone_max = 0;
                while left > 0 {
                    let before = others.get();
                    let mut bytes = BytesMut::new();
                    stream.fill(&rounds, &mut room, &mut bytes).await.unwrap();
                    left -= bytes.len();
                    reads_alone = if others.get() == before { reads_alone + 1 } else { 0 };
                    reads_alone_max = reads_alone_max.max(reads_alone);
                    // Meanwhile the leader sends more than the next read takes.
                    thread::sleep(DECODING);
                }
                other_work.cancel();
                reads_alone_max
            });
            sending.join().unwrap();
            assert!(reads_alone_max <= 1, "{runtime:?}: {reads_alone_max} reads in a row without other work");
        }
    }
}

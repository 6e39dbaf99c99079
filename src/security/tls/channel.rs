//! One end of a TLS connection, without its socket: records come in, plaintext and records go out.
//!
//! rustls works in the caller's buffers. Plaintext overwrites its records, so input is copied once, and output is
//! encrypted once.

use std::io;
use std::sync::Arc;

use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncryptError, UnbufferedStatus};
use rustls::{ClientConfig, CommonState, Error, HandshakeKind, ServerConfig};

/// First byte of every TLS greeting. Packets between servers never begin with it, and as the first byte of a frame's
/// length it would exceed what Java's clients can send.
pub const HANDSHAKE_CONTENT_TYPE: u8 = 0x16;
/// Greatest text in one record.
const RECORD_BYTES: usize = 16 << 10;
/// Greatest overhead of an encrypted record.
const RECORD_EXTRA: usize = 64;
/// Greatest size of records that do not form a complete message yet. A handshake contains certificates. If the other
/// end sends more, the connection is closed.
const PENDING_BYTES_MAX: usize = 128 << 10;
/// Greatest text that is encrypted at once.
pub const SEAL_BYTES_MAX: usize = 4 * RECORD_BYTES;
/// Initial room for records without text: a greeting with certificates, tickets, an alert.
const FLIGHT_BYTES: usize = 4 << 10;
/// Memory for output that an idle connection keeps.
const OUTPUT_KEPT: usize = 4 << 10;
/// Least buffer for [`Channel::open`].
pub const BUFFER_MIN: usize = RECORD_BYTES + PENDING_BYTES_MAX + RECORD_BYTES;

enum End {
    Server(UnbufferedServerConnection),
    Client(UnbufferedClientConnection),
}

pub struct Channel {
    end: End,
    /// Received records that are still needed.
    pending: Vec<u8>,
    /// Records to be sent. The first `sent` bytes of them are sent.
    output: Vec<u8>,
    sent: usize,
    /// The other end has announced that it sends no more.
    ended: bool,
}

/// The purpose of a step.
enum TlsOperation<'a> {
    /// Decrypt text into this buffer.
    Text(&'a mut [u8]),
    /// Encrypt this text.
    Seal(&'a [u8]),
    /// Tell the other end that no more text follows.
    End,
    /// Only handle records of the protocol itself.
    Nothing,
}

/// The result of a step.
enum Step {
    /// This many bytes of text. There may be more.
    Text(usize),
    /// Records were handled or created. There may be more to do.
    More,
    /// The step is complete, or needs more records from the other end.
    Done,
    Ended,
}

impl Channel {
    /// The end that accepted a connection.
    pub fn accept(config: Arc<ServerConfig>) -> Result<Channel, Error> {
        UnbufferedServerConnection::new(config).map(|end| Channel::new(End::Server(end)))
    }

    /// The end that connected to `server`. [`Channel::open`] without new records creates the first ones.
    pub fn connect(config: Arc<ClientConfig>, server: ServerName<'static>) -> Result<Channel, Error> {
        UnbufferedClientConnection::new(config, server).map(|end| Channel::new(End::Client(end)))
    }

    fn new(end: End) -> Channel {
        Channel { end, pending: Vec::new(), output: Vec::new(), sent: 0, ended: false }
    }

    fn state(&self) -> &CommonState {
        match &self.end {
            End::Server(end) => end,
            End::Client(end) => end,
        }
    }

    /// Whether this end sends the first records of the handshake.
    pub fn sends_first(&self) -> bool {
        matches!(self.end, End::Client(_))
    }

    /// Whether the handshake is still in progress.
    pub fn is_handshaking(&self) -> bool {
        self.state().is_handshaking()
    }

    /// Whether the handshake reused the keys of an earlier connection.
    pub fn is_resumed(&self) -> bool {
        self.state().handshake_kind() == Some(HandshakeKind::Resumed)
    }

    /// The other end's certificate, and its chain.
    pub fn peer_certificates(&self) -> Option<&[CertificateDer<'static>]> {
        self.state().peer_certificates()
    }

    /// Whether the other end has announced that it sends no more.
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// The position for new records in a buffer of at least [`BUFFER_MIN`] bytes.
    pub fn input_offset(&self) -> usize {
        RECORD_BYTES + self.pending.len()
    }

    /// Stores records for a later call of [`Channel::open`].
    pub fn keep(&mut self, records: &[u8]) -> Result<(), Error> {
        if self.pending.len() + records.len() > PENDING_BYTES_MAX {
            return Err(too_long());
        }
        self.pending.extend_from_slice(records);
        Ok(())
    }

    /// Decrypts `new` bytes of records, which the caller has read to [`Channel::input_offset`]. Returns the length of
    /// their text, at the start of the buffer. Errors end the connection, and leave an alert in the output.
    pub fn open(&mut self, buffer: &mut [u8], new: usize) -> Result<usize, Error> {
        let end = self.input_offset() + new;
        buffer[RECORD_BYTES..self.input_offset()].copy_from_slice(&self.pending);
        let mut at = RECORD_BYTES;
        let mut filled = 0;
        loop {
            // The text of a record is shorter than the record, and the buffer has room for one before the first.
            let (before, records) = buffer.split_at_mut(at);
            let (used, step) = match self.step(&mut records[..end - at], TlsOperation::Text(&mut before[filled..])) {
                Ok(done) => done,
                Err(error) => {
                    // Create the alert, without showing the records to rustls again.
                    while self.state().wants_write() {
                        self.step(&mut [], TlsOperation::Nothing)?;
                    }
                    return Err(error);
                }
            };
            at += used;
            match step {
                Step::Text(bytes) => filled += bytes,
                Step::More => {}
                Step::Done => break,
                Step::Ended => {
                    self.ended = true;
                    break;
                }
            }
        }
        let rest = &buffer[at..end];
        if rest.len() > PENDING_BYTES_MAX {
            return Err(too_long());
        }
        if rest.is_empty() {
            self.pending = Vec::new();
        } else {
            self.pending.clear();
            self.pending.extend_from_slice(rest);
        }
        Ok(filled)
    }

    /// Encrypts text, at most [`SEAL_BYTES_MAX`] bytes, and appends it to the output.
    pub fn seal(&mut self, text: &[u8]) -> Result<(), Error> {
        self.put(|| TlsOperation::Seal(text))
    }

    /// Sends `close_notify`: no more text follows.
    pub fn end(&mut self) -> Result<(), Error> {
        self.put(|| TlsOperation::End)
    }

    fn put<'a>(&mut self, operation: impl Fn() -> TlsOperation<'a>) -> Result<(), Error> {
        let mut pending = std::mem::take(&mut self.pending);
        let done = loop {
            match self.step(&mut pending, operation()) {
                Ok((used, step)) => {
                    pending.drain(..used);
                    match step {
                        Step::More => {}
                        Step::Done | Step::Ended | Step::Text(_) => break Ok(()),
                    }
                }
                Err(error) => break Err(error),
            }
        };
        self.pending = pending;
        done
    }

    /// The bytes to send.
    pub fn output(&self) -> &[u8] {
        &self.output[self.sent..]
    }

    /// Removes sent bytes from the output.
    pub fn advance(&mut self, bytes: usize) {
        self.sent += bytes;
        if self.sent == self.output.len() {
            self.sent = 0;
            self.output.clear();
            self.output.shrink_to(OUTPUT_KEPT);
        }
    }

    fn step(&mut self, records: &mut [u8], operation: TlsOperation<'_>) -> Result<(usize, Step), Error> {
        match &mut self.end {
            End::Server(end) => digest(end.process_tls_records(records), operation, &mut self.output),
            End::Client(end) => digest(end.process_tls_records(records), operation, &mut self.output),
        }
    }
}

fn too_long() -> Error {
    Error::General(format!("a message of more than {PENDING_BYTES_MAX} bytes"))
}

/// Handles one state of rustls. Returns how many bytes of records it has used.
fn digest<D>(
    status: UnbufferedStatus<'_, '_, D>,
    operation: TlsOperation<'_>,
    output: &mut Vec<u8>,
) -> Result<(usize, Step), Error> {
    let UnbufferedStatus { mut discard, state } = status;
    let step = match state? {
        ConnectionState::ReadTraffic(mut traffic) => {
            let TlsOperation::Text(room) = operation else {
                return Err(Error::General("text that was not opened".to_owned()));
            };
            let mut filled = 0;
            while let Some(record) = traffic.next_record() {
                let record = record?;
                room[filled..filled + record.payload.len()].copy_from_slice(record.payload);
                filled += record.payload.len();
                discard += record.discard;
            }
            Step::Text(filled)
        }
        ConnectionState::EncodeTlsData(mut data) => {
            append(output, FLIGHT_BYTES, |room| match data.encode(room) {
                Err(EncodeError::InsufficientSize(size)) => Ok(Err(size.required_size)),
                Err(error @ EncodeError::AlreadyEncoded) => Err(Error::General(error.to_string())),
                Ok(bytes) => Ok(Ok(bytes)),
            })?;
            Step::More
        }
        ConnectionState::TransmitTlsData(data) => {
            // The caller sends the output first.
            data.done();
            Step::More
        }
        ConnectionState::WriteTraffic(mut traffic) => {
            let sized = |result| match result {
                Err(EncryptError::InsufficientSize(size)) => Ok(Err(size.required_size)),
                Err(error @ EncryptError::EncryptExhausted) => Err(Error::General(error.to_string())),
                Ok(bytes) => Ok(Ok(bytes)),
            };
            match operation {
                TlsOperation::Text(_) | TlsOperation::Nothing => {}
                TlsOperation::Seal(text) => {
                    let records = text.len().div_ceil(RECORD_BYTES) + 1;
                    append(output, text.len() + records * RECORD_EXTRA, |room| sized(traffic.encrypt(text, room)))?;
                }
                TlsOperation::End => append(output, RECORD_EXTRA, |room| sized(traffic.queue_close_notify(room)))?,
            }
            Step::Done
        }
        ConnectionState::PeerClosed if matches!(operation, TlsOperation::Text(_)) => Step::Ended,
        // Sending is still possible after the other end has stopped. rustls reports this state once.
        ConnectionState::PeerClosed => Step::More,
        ConnectionState::Closed => Step::Ended,
        ConnectionState::BlockedHandshake if matches!(operation, TlsOperation::Seal(_)) => {
            return Err(Error::HandshakeNotComplete);
        }
        ConnectionState::BlockedHandshake => Step::Done,
        state => return Err(Error::General(format!("{state:?} was not asked for"))),
    };
    Ok((discard, step))
}

/// Calls `write` with room behind the output: first `room` bytes, then as many as it needs.
fn append(
    output: &mut Vec<u8>,
    mut room: usize,
    mut write: impl FnMut(&mut [u8]) -> Result<Result<usize, usize>, Error>,
) -> Result<(), Error> {
    let begin = output.len();
    loop {
        output.resize(begin + room, 0);
        match write(&mut output[begin..]) {
            Ok(Ok(bytes)) => {
                output.truncate(begin + bytes);
                return Ok(());
            }
            Ok(Err(needed)) if needed > room => room = needed,
            Ok(Err(_)) => return Err(Error::General("a buffer is too small, and large enough".to_owned())),
            Err(error) => {
                output.truncate(begin);
                return Err(error);
            }
        }
    }
}

pub fn io_error(error: Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use rustls::crypto::aws_lc_rs;
    use rustls::server::ResolvesServerCertUsingSni;

    use super::*;

    fn server() -> Channel {
        let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = config.with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
        Channel::accept(Arc::new(config)).unwrap()
    }

    #[test]
    fn a_message_that_does_not_end_is_not_kept() {
        let mut channel = server();
        channel.keep(&vec![0; PENDING_BYTES_MAX]).unwrap();
        assert_eq!(channel.keep(&[0]), Err(too_long()));
        // A greeting that says that it has 16 MiB, in records of 16 KiB.
        let mut record = [&[HANDSHAKE_CONTENT_TYPE, 3, 1, 0x40, 0][..], &[0; RECORD_BYTES]].concat();
        record[5..9].copy_from_slice(&[1, 0xff, 0xff, 0xff]);
        let mut channel = server();
        let mut buffer = vec![0; BUFFER_MIN];
        let refused = (0..=PENDING_BYTES_MAX / RECORD_BYTES).any(|_| {
            buffer[channel.input_offset()..][..record.len()].copy_from_slice(&record);
            channel.open(&mut buffer, record.len()).is_err()
        });
        assert!(refused, "{} bytes are kept", channel.pending.len());
    }
}

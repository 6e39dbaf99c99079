//! The first messages on a new connection: the session handshake, and then authentication, if there is any.
//!
//! Does no I/O. [`crate::dial`] uses it with blocking sockets, [`crate::link`] with non-blocking ones.

use std::io;

use ringkeeper_core::jute::{Reader, Write as _};
use ringkeeper_core::proto::client::{ConnectRequest, ConnectResponse, ReplyHeader};
use ringkeeper_core::proto::frame;
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_core::types::SessionId;
use ringkeeper_tools::secured::login::{Exchange, Login, Step};

/// Longest answer. The longest ones are Kerberos tokens.
const ANSWER_BYTES_MAX: usize = 8 << 10;
/// The xid of the tokens. Requests begin with 1.
const TOKEN_XID: i32 = 0;
/// The xid of an auth packet.
const AUTH_XID: i32 = -4;

#[derive(Default)]
pub struct SessionHandshake {
    /// The beginning of an incomplete answer.
    received: Vec<u8>,
    login: Option<Login>,
    /// The server's host.
    host: String,
    /// The session, with the SASL exchange on it. A digest login has none.
    opened: Option<(ConnectResponse, Option<Exchange>)>,
}

/// The next step after bytes of the server.
pub enum Next {
    /// Receive more bytes.
    Receive,
    /// Send these bytes.
    Send(Vec<u8>),
    /// The server has opened or refused the session, as the response says.
    Over(ConnectResponse),
}

impl SessionHandshake {
    /// Also returns the first bytes to send.
    pub fn begin(request: &ConnectRequest, host: &str, login: Option<&Login>) -> (SessionHandshake, Vec<u8>) {
        let bytes = framed(|out| request.encode(out));
        (SessionHandshake { login: login.cloned(), host: host.to_owned(), ..SessionHandshake::default() }, bytes)
    }

    /// Handles bytes of the server.
    pub fn take(&mut self, bytes: &[u8]) -> io::Result<Next> {
        self.received.extend_from_slice(bytes);
        let Some((head, payload)) = self.received.split_first_chunk::<4>() else { return Ok(Next::Receive) };
        let len = u32::from_be_bytes(*head) as usize;
        match head {
            b"HTTP" => return Err(invalid("this port speaks HTTP. Clients use another one, often 2181")),
            // An alert.
            [21, 3, ..] => return Err(invalid("this port needs TLS: add --ca FILE")),
            _ => {}
        }
        if len > ANSWER_BYTES_MAX || payload.len() > len {
            return Err(invalid("not the answer to a handshake"));
        }
        if payload.len() < len {
            return Ok(Next::Receive);
        }
        let payload = payload.to_vec();
        self.received.clear();
        match self.opened.take() {
            None => self.on_session(&payload),
            Some((response, exchange)) => self.on_token(&payload, response, exchange),
        }
    }

    fn on_session(&mut self, payload: &[u8]) -> io::Result<Next> {
        let response = ConnectResponse::decode(payload).map_err(|error| invalid(&format!("handshake: {error}")))?;
        if is_refusal(&response) {
            return Ok(Next::Over(response));
        }
        self.log_in(response)
    }

    fn log_in(&mut self, response: ConnectResponse) -> io::Result<Next> {
        let Some(login) = &self.login else { return Ok(Next::Over(response)) };
        if let Some(digest) = login.digest() {
            self.opened = Some((response, None));
            return Ok(Next::Send(digest_request(&digest)));
        }
        let (exchange, token) = Exchange::begin(login, &self.host).map_err(|why| self.refused(&why))?;
        self.opened = Some((response, Some(exchange)));
        Ok(Next::Send(token_request(&token)))
    }

    fn on_token(&mut self, payload: &[u8], response: ConnectResponse, exchange: Option<Exchange>) -> io::Result<Next> {
        let mut reader = Reader::new(payload);
        let header = ReplyHeader::decode(&mut reader).map_err(|error| invalid(&error.to_string()))?;
        let Some((login, mut exchange)) = self.login.as_ref().zip(exchange) else {
            return match header.err {
                0 => Ok(Next::Over(response)),
                _ => Err(self.refused("the server refused the login")),
            };
        };
        match exchange.on_reply(login, header.err, reader.rest()).map_err(|why| self.refused(&why))? {
            Step::Done => Ok(Next::Over(response)),
            Step::Send(token) => {
                self.opened = Some((response, Some(exchange)));
                Ok(Next::Send(token_request(&token)))
            }
            Step::Digest => self.log_in(response),
        }
    }

    /// Another attempt would fail too, so the error says `PermissionDenied`.
    fn refused(&self, why: &str) -> io::Error {
        let section = self.login.as_ref().and_then(|login| login.section.as_ref());
        let section = section.map_or_else(String::new, |name| format!(" of section {name}"));
        io::Error::new(io::ErrorKind::PermissionDenied, format!("the login{section} failed: {why}"))
    }
}

/// Whether the server has refused to open or continue the session.
pub fn is_refusal(response: &ConnectResponse) -> bool {
    response.timeout_ms <= 0 || response.session == SessionId::NONE
}

fn token_request(token: &[u8]) -> Vec<u8> {
    framed(|out| {
        out.put_int(TOKEN_XID);
        out.put_int(OpCode::Sasl as i32);
        out.put_buffer(Some(token));
    })
}

fn digest_request(login: &[u8]) -> Vec<u8> {
    framed(|out| {
        out.put_int(AUTH_XID);
        out.put_int(OpCode::Auth as i32);
        out.put_int(0);
        out.put_string("digest");
        out.put_buffer(Some(login));
    })
}

fn framed(fill: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    let start = frame::begin(&mut bytes);
    fill(&mut bytes);
    frame::end(&mut bytes, start);
    bytes
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

//! `status` asks the server on the configured port for its mode. `health` checks the server that uses the configured
//! data directory.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use super::{Console, EXIT_FAILURE, EXIT_OK};
use crate::config::Outline;
use crate::config::outline::ClientPort;
use crate::monitoring::health::{Probe, READY, socket};

/// How long a server may take to accept a connection and to answer. A server that loads its data answers late.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest answer that is read; `srvr` has a few hundred bytes.
const REPLY_BYTES_MAX: u64 = 64 * 1024;

/// Prints the configured port, and the mode of the server that answers there. A TLS port may require a certificate, so
/// its server is asked at the local socket instead.
///
/// Source: the verb `status` of zkServer.sh.
pub(super) fn status(outline: &Outline, console: &mut Console<'_>) -> io::Result<u8> {
    let search = outline.client_port();
    for note in &search.notes {
        writeln!(console.out, "{note}")?;
    }
    let Some(port) = search.found else {
        return Ok(EXIT_FAILURE);
    };
    writeln!(
        console.out,
        "Client port found: {}. Client address: {}. Client SSL: {}.",
        port.port, port.host, port.tls
    )?;
    if port.tls {
        return match check_socket(outline, Probe::Ready) {
            Ok(reply) => {
                writeln!(console.out, "Mode: {}", reply.strip_prefix(READY).unwrap_or(&reply))?;
                Ok(EXIT_OK)
            }
            Err(reason) => {
                writeln!(console.out, "Error contacting service: {reason}.")?;
                Ok(EXIT_FAILURE)
            }
        };
    }
    let reply = match send_word(&port, "srvr") {
        Ok(reply) if reply.is_empty() => return status_after_refusal(outline, console),
        Err(error) if matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe) => {
            return status_after_refusal(outline, console);
        }
        reply => reply.unwrap_or_default(),
    };
    match reply.lines().find(|line| line.contains("Mode")) {
        Some(mode) => {
            writeln!(console.out, "{mode}")?;
            Ok(EXIT_OK)
        }
        None => {
            let runs = reply.contains("not currently serving");
            // Scripts search for Apache's line.
            if !runs || !console.is_terminal {
                writeln!(console.out, "Error contacting service. It is probably not running.")?;
            }
            if runs {
                writeln!(console.out, "The server runs, and waits for a leader. `ringkeeper-cli status` says more.")?;
            }
            Ok(EXIT_FAILURE)
        }
    }
}

/// The port has accepted the connection, and closed it without a byte. The local socket has no limit on connections
/// from one address.
fn status_after_refusal(outline: &Outline, console: &mut Console<'_>) -> io::Result<u8> {
    writeln!(
        console.err,
        "The client port has closed the connection without an answer: this address may have reached maxClientCnxns."
    )?;
    match check_socket(outline, Probe::Ready) {
        Ok(reply) => {
            writeln!(console.out, "Mode: {}", reply.strip_prefix(READY).unwrap_or(&reply))?;
            Ok(EXIT_OK)
        }
        Err(reason) => {
            // Scripts search for Apache's line.
            if !console.is_terminal {
                writeln!(console.out, "Error contacting service. It is probably not running.")?;
            }
            writeln!(console.out, "The local health check fails: {reason}.")?;
            Ok(EXIT_FAILURE)
        }
    }
}

/// Prints the state of the server, or the reason for a failed check. Returns the exit code.
pub(super) fn health(outline: &Outline, probe: Probe, console: &mut Console<'_>) -> io::Result<u8> {
    let reply = check_socket(outline, probe);
    let (code, line) = reply.map_or_else(|reason| (EXIT_FAILURE, reason), |line| (EXIT_OK, line));
    writeln!(console.out, "{line}")?;
    Ok(code)
}

fn check_socket(outline: &Outline, probe: Probe) -> Result<String, String> {
    let dir = outline.data_dir().ok_or("the configuration has no dataDir")?;
    socket::check(&dir, probe)
}

/// The answer to a four-letter word, from the first of the host's addresses that accepts.
pub(super) fn send_word(port: &ClientPort, word: &str) -> io::Result<String> {
    let mut failure = io::ErrorKind::NotFound.into();
    for address in (port.host.as_str(), port.port).to_socket_addrs()? {
        match send_word_to(&address, word) {
            Ok(reply) => return Ok(reply),
            Err(cause) => failure = cause,
        }
    }
    Err(failure)
}

fn send_word_to(address: &SocketAddr, word: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(address, REPLY_TIMEOUT)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
    stream.write_all(word.as_bytes())?;
    let mut reply = Vec::new();
    stream.take(REPLY_BYTES_MAX).read_to_end(&mut reply)?;
    Ok(String::from_utf8_lossy(&reply).into_owned())
}

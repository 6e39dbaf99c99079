//! A peer whose bytes the test sends itself.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;

use ringkeeper_core::proto::election::{Hello, HelloVersion, Notification, ServerState, Vote};
use ringkeeper_core::types::{ServerId, Zxid};
use ringkeeper_testkit::{WAIT_TIMEOUT, read_frame, wait_for};

/// A connection to an election port.
pub struct RawPeer {
    pub stream: TcpStream,
}

impl RawPeer {
    /// Waits until a server listens on the port, and connects.
    #[track_caller]
    pub fn connect(port: u16) -> RawPeer {
        let stream = wait_for("the election port", || TcpStream::connect(("127.0.0.1", port)).ok());
        RawPeer::over(stream)
    }

    pub fn over(stream: TcpStream) -> RawPeer {
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("it is a duration");
        RawPeer { stream }
    }

    /// Connects and sends a hello with this id. A server keeps the connection if the id is larger than its own.
    #[track_caller]
    pub fn greet(port: u16, sid: i64) -> RawPeer {
        let mut peer = RawPeer::connect(port);
        let hello = Hello { version: HelloVersion::V1, sid: ServerId(sid), addresses: "0.0.0.0:1".to_owned() };
        let mut bytes = Vec::new();
        hello.encode(&mut bytes);
        peer.write(&bytes);
        peer
    }

    pub fn write(&mut self, bytes: &[u8]) {
        // An error is ignored, because the server may have closed the connection already. Only the answer of the server
        // matters.
        let _ = self.stream.write_all(bytes);
    }

    pub fn say(&mut self, state: ServerState, vote: Vote) {
        let mut payload = Vec::new();
        Notification::new(state, vote, "version=0".to_owned()).encode(&mut payload);
        let length = (payload.len() as u32).to_be_bytes();
        self.write(&[length.as_slice(), &payload].concat());
    }

    /// Reads the next message.
    pub fn hear(&mut self) -> io::Result<Notification> {
        Ok(Notification::decode(&read_frame(&self.stream)?[4..]).expect("servers say what can be read"))
    }

    /// Whether the server closes the connection. `false` if it sends something instead.
    #[track_caller]
    pub fn is_closed(&mut self) -> bool {
        let mut byte = [0];
        match self.stream.read(&mut byte) {
            Ok(got) => got == 0,
            Err(error) => {
                assert_eq!(error.kind(), io::ErrorKind::ConnectionReset, "{error}");
                true
            }
        }
    }
}

/// The vote in the messages of a server that votes for nobody, such as an observer.
pub fn nobody() -> Vote {
    Vote { leader: ServerId::NOBODY, zxid: Zxid(i64::MIN), round: 1, peer_epoch: i64::MIN }
}

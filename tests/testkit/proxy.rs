//! A TCP proxy on loopback that injects faults. It uses only `std`, because the Rust client's suite includes it too.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

/// Forwards connections to one address, until the process exits.
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
}

/// The direction of a frame.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Toward {
    Server,
    Client,
}

type Inspect = dyn Fn(Toward, &[u8]) -> ControlFlow<()> + Send + Sync;

struct Shared {
    /// Both sockets of each connection since the last cut. `None` during a cut.
    sockets: Mutex<Option<Vec<Arc<TcpStream>>>>,
    /// Locked during a pause.
    gate: Mutex<()>,
    inspect: Option<Box<Inspect>>,
}

impl Proxy {
    /// A proxy for any protocol.
    pub fn to(server: &str) -> Proxy {
        Proxy::start(server, None)
    }

    /// A proxy for the client protocol. `inspect` gets the payload of each frame before it is forwarded. If it returns
    /// `Break`, the connection closes after that frame.
    pub fn inspecting(
        server: &str,
        inspect: impl Fn(Toward, &[u8]) -> ControlFlow<()> + Send + Sync + 'static,
    ) -> Proxy {
        Proxy::start(server, Some(Box::new(inspect)))
    }

    fn start(server: &str, inspect: Option<Box<Inspect>>) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let shared = Arc::new(Shared { sockets: Mutex::new(Some(Vec::new())), gate: Mutex::new(()), inspect });
        let proxy = Proxy { address: listener.local_addr().expect("it is bound"), shared: Arc::clone(&shared) };
        let server = server.to_owned();
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                // If the server is down, the client's connection closes.
                let _ = shared.connect(client, &server);
            }
        });
        proxy
    }

    pub fn address(&self) -> String {
        self.address.to_string()
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Whether it has forwarded a connection since the last cut.
    pub fn is_used(&self) -> bool {
        self.shared.sockets.lock().unwrap().as_ref().is_some_and(|sockets| !sockets.is_empty())
    }

    /// Closes all connections, also new ones, until [`Proxy::heal`].
    pub fn cut(&self) {
        for socket in self.shared.sockets.lock().unwrap().take().unwrap_or_default() {
            // The other side may have closed it.
            let _ = socket.shutdown(Shutdown::Both);
        }
    }

    pub fn heal(&self) {
        self.shared.sockets.lock().unwrap().get_or_insert_default();
    }

    /// Forwards nothing until the guard is dropped. Connections stay open.
    pub fn pause(&self) -> MutexGuard<'_, ()> {
        self.shared.gate.lock().unwrap()
    }
}

impl Shared {
    fn connect(self: &Arc<Shared>, client: TcpStream, server: &str) -> io::Result<()> {
        let mut sockets = self.sockets.lock().unwrap();
        let Some(sockets) = sockets.as_mut() else { return Ok(()) };
        let [client, server] = [client, TcpStream::connect(server)?].map(Arc::new);
        for (from, to, toward) in [(&client, &server, Toward::Server), (&server, &client, Toward::Client)] {
            to.set_nodelay(true)?;
            let (shared, from, to) = (Arc::clone(self), Arc::clone(from), Arc::clone(to));
            thread::spawn(move || {
                // An error is the end of the connection.
                let _ = shared.forward(&from, &to, toward);
                drop(shared.gate.lock());
                let _ = to.shutdown(Shutdown::Write);
            });
        }
        sockets.extend([client, server]);
        Ok(())
    }

    fn forward(&self, mut from: &TcpStream, mut to: &TcpStream, toward: Toward) -> io::Result<()> {
        let mut buffer = [0; 4096];
        loop {
            let (bytes, is_last) = if let Some(inspect) = &self.inspect {
                // A four-letter word is no frame.
                let mut first = [0];
                from.peek(&mut first)?;
                if first[0].is_ascii_lowercase() {
                    return Ok(());
                }
                let frame = read_frame(from)?;
                let is_last = inspect(toward, &frame[4..]).is_break();
                (frame, is_last)
            } else {
                let len = from.read(&mut buffer)?;
                (buffer[..len].to_vec(), len == 0)
            };
            drop(self.gate.lock());
            to.write_all(&bytes)?;
            if is_last {
                return Ok(());
            }
        }
    }
}

/// The next frame, including its length.
#[track_caller]
pub fn read_frame(mut stream: &TcpStream) -> io::Result<Vec<u8>> {
    let mut head = [0; 4];
    stream.read_exact(&mut head)?;
    let len = i32::from_be_bytes(head);
    assert!((0..64 << 20).contains(&len), "a frame of {len} bytes");
    let mut frame = vec![0; 4 + len as usize];
    frame[..4].copy_from_slice(&head);
    stream.read_exact(&mut frame[4..])?;
    Ok(frame)
}

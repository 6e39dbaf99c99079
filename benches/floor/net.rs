//! Client connections: accept, receive, cut into frames, shake hands, send.
use crate::ring::{Done, Kind, Pool, Ring, tag};
use crate::tree::{CLOSE, Packet, int};
use crate::{Options, on_file};
use io_uring::{cqueue, opcode, squeue};
use std::os::fd::IntoRawFd;

const POLL_FIRST: u16 = 1; // IORING_RECVSEND_POLL_FIRST: there is nothing to receive yet, do not try
const SINGLE: usize = 64 << 10;

#[derive(Default)]
struct Conn {
    fd: i32,
    open: bool,
    closing: bool,
    gone: bool,
    part: Vec<u8>, // the beginning of a frame that is not whole
    own: Vec<u8>,  // what a single receive fills
    owed: u32,     // requests that were passed on and not answered
    out: Vec<u8>,
    sending: Vec<u8>,
    sent: usize,
    busy: bool,
    dirty: bool,
}

pub struct Net {
    listener: i32,
    conns: Vec<Conn>,
    free: Vec<u32>,
    dirty: Vec<u32>,
    quiet: Vec<u32>,
    pool: Option<Pool>,
    scratch: Vec<u8>,
    recv: Recv,
    send: Send,
    sessions: i64,
}
#[derive(Clone, Copy, PartialEq)]
enum Recv {
    Multi,
    Single,
    Poll,
}
#[derive(Clone, Copy, PartialEq)]
enum Send {
    Quiet,
    Ring,
    Call,
}

impl Net {
    pub fn new(o: &Options, ring: &mut Ring) -> Net {
        let recv = match o.recv.as_str() {
            "multi" => Recv::Multi,
            "single" => Recv::Single,
            _ => Recv::Poll,
        };
        let send = match o.send.as_str() {
            "quiet" => Send::Quiet,
            "ring" => Send::Ring,
            _ => Send::Call,
        };
        let listener = std::net::TcpListener::bind(("127.0.0.1", o.port)).expect("port").into_raw_fd();
        ring.push(opcode::AcceptMulti::new(io_uring::types::Fd(listener)).build().user_data(tag(Kind::Accept, 0)));
        let pool = (recv == Recv::Multi).then(|| Pool::new(ring, o.buffers as u16, o.buffer));
        Net {
            listener,
            conns: vec![],
            free: vec![],
            dirty: vec![],
            quiet: vec![],
            pool,
            scratch: vec![0; 256 << 10],
            recv,
            send,
            sessions: 1 << 56,
        }
    }

    pub fn accepted(&mut self, ring: &mut Ring, d: &Done) {
        if !cqueue::more(d.flags) {
            ring.push(
                opcode::AcceptMulti::new(io_uring::types::Fd(self.listener)).build().user_data(tag(Kind::Accept, 0)),
            );
        }
        if d.res < 0 {
            return;
        }
        let one = 1i32;
        // SAFETY: an option of four bytes.
        unsafe { libc::setsockopt(d.res, libc::IPPROTO_TCP, libc::TCP_NODELAY, &one as *const i32 as *const _, 4) };
        let id = self.free.pop().unwrap_or_else(|| {
            self.conns.push(Conn::default());
            self.conns.len() as u32 - 1
        });
        self.conns[id as usize] = Conn { fd: d.res, ..Default::default() };
        ring.know(id, d.res);
        self.listen(ring, id, 0);
    }

    fn listen(&mut self, ring: &mut Ring, id: u32, ioprio: u16) {
        let c = &mut self.conns[id as usize];
        ring.push(
            match self.recv {
                Recv::Multi => on_file!(ring, id, c.fd, |f| opcode::RecvMulti::new(f, 0).build()),
                Recv::Poll => {
                    on_file!(ring, id, c.fd, |f| opcode::PollAdd::new(f, libc::POLLIN as u32).multi(true).build())
                }
                Recv::Single => {
                    c.own.resize(SINGLE, 0);
                    let p = c.own.as_mut_ptr();
                    on_file!(ring, id, c.fd, |f| opcode::Recv::new(f, p, SINGLE as u32).ioprio(ioprio).build())
                }
            }
            .user_data(tag(Kind::Recv, id)),
        );
    }

    /// Takes what came in and gives each whole frame to `f`.
    pub fn received(&mut self, ring: &mut Ring, d: &Done, f: &mut impl FnMut(u32, &[u8])) {
        let (id, more) = (d.id, cqueue::more(d.flags));
        let c = &mut self.conns[id as usize];
        let mut end = d.res <= 0 && d.res != -libc::ENOBUFS;
        match self.recv {
            Recv::Multi => {
                if let Some(b) = cqueue::buffer_select(d.flags) {
                    let p = self.pool.as_mut().unwrap();
                    if d.res > 0 {
                        c.feed(id, p.bytes(b, d.res as usize), &mut self.sessions, f);
                    }
                    p.give(b);
                }
            }
            Recv::Single => {
                if d.res > 0 {
                    let own = std::mem::take(&mut c.own);
                    c.feed(id, &own[..d.res as usize], &mut self.sessions, f);
                    c.own = own;
                }
            }
            Recv::Poll => {
                while !end {
                    // SAFETY: the scratch memory is as long as said.
                    let n = unsafe {
                        libc::recv(c.fd, self.scratch.as_mut_ptr() as *mut _, self.scratch.len(), libc::MSG_DONTWAIT)
                    };
                    if n < 0 {
                        break;
                    }
                    end = n == 0;
                    c.feed(id, &self.scratch[..n as usize], &mut self.sessions, f);
                    if (n as usize) < self.scratch.len() {
                        break;
                    }
                }
            }
        }
        if c.dirty_handshake() {
            c.dirty = true;
            self.dirty.push(id);
        }
        if end {
            c.gone = true;
            self.bury(ring, id);
        } else if !more {
            self.listen(ring, id, if cqueue::sock_nonempty(d.flags) { 0 } else { POLL_FIRST });
        }
    }

    /// Replies, in the order in which they are to leave.
    pub fn reply(&mut self, p: &Packet) {
        p.each(|id, _, b| {
            let c = &mut self.conns[id as usize];
            c.owed -= 1;
            if !c.gone {
                c.out.extend_from_slice(b);
            }
            if !c.dirty {
                c.dirty = true;
                self.dirty.push(id);
            }
        });
    }

    /// Sends all that is due: one request for each connection, however many replies it has.
    pub fn send(&mut self, ring: &mut Ring) {
        for id in std::mem::take(&mut self.dirty) {
            let c = &mut self.conns[id as usize];
            c.dirty = false;
            if c.gone {
                self.bury(ring, id);
                continue;
            }
            if c.busy {
                continue;
            } // goes on when the last one is out
            if self.send == Send::Call {
                // SAFETY: the buffer is as long as said.
                let n = unsafe {
                    libc::send(c.fd, c.out.as_ptr() as *const _, c.out.len(), libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
                };
                if n == c.out.len() as isize {
                    c.out.clear();
                    c.close_if_last();
                    continue;
                }
                c.sent = n.max(0) as usize;
            }
            c.busy = true;
            std::mem::swap(&mut c.out, &mut c.sending);
            if self.send == Send::Quiet {
                self.quiet.push(id);
            }
            c.transmit(ring, id, self.send == Send::Quiet);
        }
    }

    /// After a turn that submitted all, and after its completions: quiet sends that did not complain are out.
    pub fn settle(&mut self) {
        for id in std::mem::take(&mut self.quiet) {
            self.done_sending(id);
        }
    }
    fn done_sending(&mut self, id: u32) {
        let c = &mut self.conns[id as usize];
        (c.busy, c.sent) = (false, 0);
        c.sending.clear();
        c.close_if_last();
        if (!c.out.is_empty() || c.gone) && !c.dirty {
            c.dirty = true;
            self.dirty.push(id);
        }
    }
    pub fn sent(&mut self, ring: &mut Ring, d: &Done) {
        self.quiet.retain(|q| *q != d.id); // one that did complain
        let c = &mut self.conns[d.id as usize];
        c.sent += d.res.max(0) as usize;
        if d.res < 0 && d.res != -libc::EAGAIN {
            c.sent = c.sending.len();
        }
        if c.sent < c.sending.len() { c.transmit(ring, d.id, false) } else { self.done_sending(d.id) }
    }

    fn bury(&mut self, ring: &mut Ring, id: u32) {
        let c = &mut self.conns[id as usize];
        if c.owed > 0 || c.busy || c.fd < 0 || c.dirty {
            return;
        }
        ring.know(id, -1);
        // SAFETY: the descriptor is this connection's, and no request on it is left.
        unsafe { libc::close(c.fd) };
        c.fd = -1;
        self.free.push(id);
    }
}

impl Conn {
    fn feed(&mut self, id: u32, b: &[u8], sessions: &mut i64, f: &mut impl FnMut(u32, &[u8])) {
        let mut b = b;
        if !self.part.is_empty() {
            // complete the one that was begun
            let want = if self.part.len() < 4 { 4 } else { 4 + int(&self.part, 0) as usize };
            let n = (want - self.part.len()).min(b.len());
            self.part.extend_from_slice(&b[..n]);
            b = &b[n..];
            if self.part.len() < 4 || self.part.len() < 4 + int(&self.part, 0) as usize {
                if !b.is_empty() {
                    self.feed(id, b, sessions, f);
                }
                return;
            }
            let p = std::mem::take(&mut self.part);
            self.frame(id, &p[4..], sessions, f);
            self.part = p;
            self.part.clear();
        }
        while b.len() >= 4 && b.len() >= 4 + int(b, 0) as usize {
            let (x, rest) = b.split_at(4 + int(b, 0) as usize);
            self.frame(id, &x[4..], sessions, f);
            b = rest;
        }
        self.part.extend_from_slice(b);
    }
    fn frame(&mut self, id: u32, x: &[u8], sessions: &mut i64, f: &mut impl FnMut(u32, &[u8])) {
        if self.open {
            self.closing |= int(x, 4) == CLOSE;
            self.owed += 1;
            return f(id, x);
        }
        *sessions += 1; // a new session, whatever was asked for; it is not logged
        self.open = true;
        let o = &mut self.out;
        o.extend_from_slice(&(36 + (x.len() > 44) as i32).to_be_bytes());
        o.extend_from_slice(&[0; 4]);
        o.extend_from_slice(&int(x, 12).clamp(4000, 40000).to_be_bytes());
        o.extend_from_slice(&sessions.to_be_bytes());
        o.extend_from_slice(&16i32.to_be_bytes());
        o.extend_from_slice(&[7; 16]);
        if x.len() > 44 {
            o.push(0);
        }
    }
    /// Replies to a handshake are the only ones that are made here.
    fn dirty_handshake(&self) -> bool {
        !self.out.is_empty() && !self.dirty && !self.busy
    }
    fn transmit(&mut self, ring: &mut Ring, id: u32, quiet: bool) {
        let (p, n) = (self.sending[self.sent..].as_ptr(), (self.sending.len() - self.sent) as u32);
        let flags = libc::MSG_WAITALL | libc::MSG_NOSIGNAL | if quiet { libc::MSG_DONTWAIT } else { 0 };
        let e = on_file!(ring, id, self.fd, |f| opcode::Send::new(f, p, n).flags(flags).build())
            .user_data(tag(Kind::Send, id));
        ring.push(if quiet { e.flags(squeue::Flags::SKIP_SUCCESS) } else { e });
    }
    fn close_if_last(&mut self) {
        // SAFETY: an open descriptor. The receive that is waiting ends by it, and with that the connection.
        if self.closing && self.owed == 0 && self.out.is_empty() {
            unsafe { libc::shutdown(self.fd, libc::SHUT_RDWR) };
        }
    }
}

//! The log: records in whole blocks, O_DIRECT and O_DSYNC, over blocks that were written before.
use crate::ring::{Kind, LOG_SLOT, Ring, tag};
use crate::{Options, on_file};
use io_uring::opcode;
use std::collections::VecDeque;
use std::fs::File;
use std::io::Write;
use std::os::fd::IntoRawFd;
use std::os::unix::fs::OpenOptionsExt;

const BLOCK: usize = 4096;
const BUFFER: usize = 4 << 20; // the largest flush
const FILE: u64 = 512 << 20;

struct Flight {
    buffer: usize,
    seq: u64,
    len: usize,
    done: bool,
}

pub struct Log {
    fd: i32,
    fixed: bool,
    buffers: Vec<*mut u8>,
    free: Vec<usize>,
    cur: usize,
    len: usize,
    records: usize,
    at: u64,
    flights: VecDeque<Flight>,
    most: usize,
    worth: usize,
    seq: u64,
    pub durable: u64,
}

impl Log {
    pub fn new(o: &Options, ring: &Ring) -> Log {
        if std::fs::metadata(&o.file).map_or(0, |m| m.len()) != FILE {
            // written once, so that no flush changes its size or extents
            let mut f = File::create(&o.file).expect("log file");
            for _ in 0..FILE >> 20 {
                f.write_all(&vec![0u8; 1 << 20]).expect("log file");
            }
            f.sync_all().expect("log file");
        }
        let fd = File::options()
            .write(true)
            .custom_flags(libc::O_DIRECT | libc::O_DSYNC)
            .open(&o.file)
            .expect("log file")
            .into_raw_fd();
        ring.know(LOG_SLOT, fd);
        let layout = std::alloc::Layout::from_size_align(BUFFER, BLOCK).unwrap();
        // SAFETY: the layout is not empty; the buffers live as long as the process.
        let buffers: Vec<*mut u8> = (0..o.flights + 1).map(|_| unsafe { std::alloc::alloc_zeroed(layout) }).collect();
        if o.fixed {
            let v: Vec<libc::iovec> =
                buffers.iter().map(|b| libc::iovec { iov_base: *b as *mut _, iov_len: BUFFER }).collect();
            // SAFETY: as above.
            unsafe { ring.io.submitter().register_buffers(&v) }.expect("register the log's buffers");
        }
        Log {
            fd,
            fixed: o.fixed,
            free: (1..buffers.len()).collect(),
            buffers,
            cur: 0,
            len: 0,
            records: 0,
            at: 0,
            flights: VecDeque::new(),
            most: o.flights,
            worth: o.batch,
            seq: 0,
            durable: 0,
        }
    }

    pub fn append(&mut self, zxid: i64, body: &[u8]) {
        let n = 16 + body.len();
        assert!(self.len + n <= BUFFER - BLOCK, "more than a flush can hold");
        // SAFETY: within the current buffer, which no flush has.
        let r = unsafe { std::slice::from_raw_parts_mut(self.buffers[self.cur].add(self.len), n) };
        r[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
        r[8..16].copy_from_slice(&zxid.to_le_bytes());
        r[16..].copy_from_slice(body);
        let crc = crc32fast::hash(&r[8..]);
        r[4..8].copy_from_slice(&crc.to_le_bytes());
        self.len += n;
        self.records += 1;
    }

    pub fn idle(&self) -> bool {
        self.flights.is_empty() && self.records == 0
    }

    /// Starts a flush if there is something to write, and either none is on its way or the batch is worth one of its
    /// own.
    pub fn flush(&mut self, ring: &mut Ring) -> Option<u64> {
        let n = self.flights.len();
        if self.records == 0 || n >= self.most || n > 0 && self.records < self.worth {
            return None;
        }
        let whole = self.len.next_multiple_of(BLOCK);
        let p = self.buffers[self.cur];
        // SAFETY: the rest of the last block, within the buffer.
        unsafe { std::ptr::write_bytes(p.add(self.len), 0, whole - self.len) };
        if self.at + whole as u64 > FILE {
            self.at = 0;
        }
        let id = tag(Kind::Flush, self.cur as u32);
        ring.push(
            if self.fixed {
                on_file!(ring, LOG_SLOT, self.fd, |f| opcode::WriteFixed::new(f, p, whole as u32, self.cur as u16)
                    .offset(self.at)
                    .build())
            } else {
                on_file!(ring, LOG_SLOT, self.fd, |f| opcode::Write::new(f, p, whole as u32).offset(self.at).build())
            }
            .user_data(id),
        );
        self.at += whole as u64;
        self.seq += 1;
        self.flights.push_back(Flight { buffer: self.cur, seq: self.seq, len: whole, done: false });
        self.cur = self.free.pop().expect("a buffer more than flushes");
        (self.len, self.records) = (0, 0);
        Some(self.seq)
    }

    /// A write is done. A flush counts only once all before it are done as well.
    pub fn written(&mut self, buffer: u32, res: i32) {
        let f = self.flights.iter_mut().find(|f| f.buffer == buffer as usize).expect("a flush that was started");
        assert_eq!(res, f.len as i32, "log write");
        f.done = true;
        while self.flights.front().is_some_and(|f| f.done) {
            let f = self.flights.pop_front().unwrap();
            self.free.push(f.buffer);
            self.durable = f.seq;
        }
    }
}

//! A medium as a network block device, over a Unix socket. Unlike a loop device, it has FUA.
//!
//! Source: `doc/proto.md` of the NBD project, "fixed newstyle" negotiation and simple replies.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::Command;
use std::{fs, thread};

use ringkeeper_testkit::wait_for;

use super::SharedMedium;
use crate::commands::{run, text};

const FIXED_NEWSTYLE: u16 = 1;
const OPTION_GO: u64 = 7;
const OPTION_REPLY_MAGIC: u64 = 0x0003_e889_0455_65a9;
const REPLY_ACK: u32 = 1;
const REPLY_INFO: u32 = 3;
const REPLY_UNSUPPORTED: u32 = 1 << 31 | 1;
/// `NBD_FLAG_HAS_FLAGS`, `NBD_FLAG_SEND_FLUSH` and `NBD_FLAG_SEND_FUA`.
const EXPORT_FLAGS: u16 = 1 | 4 | 8;
const SIMPLE_REPLY_MAGIC: u32 = 0x6744_6698;
const READ: u64 = 0;
const WRITE: u64 = 1;
const FLUSH: u64 = 3;
const FLAG_FUA: u64 = 1;
/// The module creates this many devices.
const DEVICES: usize = 16;

pub struct NbdDevice {
    pub path: String,
}

impl NbdDevice {
    pub fn attach(medium: SharedMedium) -> NbdDevice {
        let in_sysfs = |number: usize, name: &str| format!("/sys/block/nbd{number}/{name}");
        let is_free = |number: &usize| fs::read_to_string(in_sysfs(*number, "size")).is_ok_and(|size| size == "0\n");
        let number = wait_for("a free device of the module nbd", || {
            (0..DEVICES).filter(is_free).find(|number| !Path::new(&in_sysfs(*number, "pid")).exists())
        });
        let socket = std::env::temp_dir().join(format!("ringkeeper-nbd-{}-{number}", std::process::id()));
        let listener = UnixListener::bind(&socket).expect("it can be made");
        thread::spawn(move || serve(&listener.accept()?.0, &medium));
        let path = format!("/dev/nbd{number}");
        run("nbd-client", &["-unix", text(&socket), &path, "-name", "medium"]);
        fs::remove_file(socket).expect("it is there");
        assert_eq!(fs::read_to_string(in_sysfs(number, "queue/fua")).expect("Linux has it"), "1\n");
        NbdDevice { path }
    }
}

impl Drop for NbdDevice {
    fn drop(&mut self) {
        let _ = Command::new("nbd-client").args(["-d", &self.path]).output();
    }
}

/// Serves requests until the kernel disconnects.
fn serve(mut stream: &UnixStream, medium: &SharedMedium) -> io::Result<()> {
    negotiate(stream, medium.lock().bytes)?;
    loop {
        let [_magic, flags, command, cookie, offset, len] = numbers(stream, [4, 2, 2, 8, 8, 4])?;
        let mut reply = [&SIMPLE_REPLY_MAGIC.to_be_bytes()[..], &[0; 4], &cookie.to_be_bytes()].concat();
        match command {
            READ => reply.extend(medium.read(offset, len as usize)),
            WRITE => medium.write(offset, &bytes(stream, len)?, flags & FLAG_FUA != 0),
            FLUSH => medium.flush(),
            _ => return Ok(()),
        }
        stream.write_all(&reply)?;
    }
}

fn negotiate(mut stream: &UnixStream, size: u64) -> io::Result<()> {
    stream.write_all(&[&b"NBDMAGICIHAVEOPT"[..], &FIXED_NEWSTYLE.to_be_bytes()].concat())?;
    let [_client_flags] = numbers(stream, [4])?;
    loop {
        let [_magic, option, len] = numbers(stream, [8, 4, 4])?;
        bytes(stream, len)?;
        let reply = |kind: u32, data: &[u8]| {
            let head = [option as u32, kind, data.len() as u32].map(u32::to_be_bytes).concat();
            { stream }.write_all(&[&OPTION_REPLY_MAGIC.to_be_bytes()[..], &head, data].concat())
        };
        if option == OPTION_GO {
            reply(REPLY_INFO, &[&[0, 0][..], &size.to_be_bytes(), &EXPORT_FLAGS.to_be_bytes()].concat())?;
            return reply(REPLY_ACK, &[]);
        }
        reply(REPLY_UNSUPPORTED, &[])?;
    }
}

/// Reads big-endian numbers with these lengths in bytes.
fn numbers<const N: usize>(stream: &UnixStream, lengths: [u64; N]) -> io::Result<[u64; N]> {
    let mut read = bytes(stream, lengths.iter().sum())?.into_iter();
    Ok(lengths.map(|len| read.by_ref().take(len as usize).fold(0, |number, byte| number << 8 | u64::from(byte))))
}

fn bytes(mut stream: &UnixStream, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len as usize];
    stream.read_exact(&mut bytes).map(|()| bytes)
}

//! Znodes in a hash map, and the replies of the client protocol. No watches, no ACLs, no multi.
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasherDefault, Hasher};

/// Byte strings one after the other, each with a connection (and, for log records, a zxid).
#[derive(Default)]
pub struct Packet {
    pub bytes: Vec<u8>,
    pub index: Vec<(u32, u32, i64)>,
}
impl Packet {
    pub fn push(&mut self, conn: u32, zxid: i64, b: &[u8]) {
        self.bytes.extend_from_slice(b);
        self.index.push((conn, b.len() as u32, zxid));
    }
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.index.clear();
    }
    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }
    pub fn each(&self, mut f: impl FnMut(u32, i64, &[u8])) {
        let mut at = 0;
        for &(c, l, z) in &self.index {
            f(c, z, &self.bytes[at..at + l as usize]);
            at += l as usize;
        }
    }
}

#[derive(Default)]
pub struct Quick(u64);
impl Hasher for Quick {
    fn write(&mut self, b: &[u8]) {
        let (w, r) = b.as_chunks::<8>();
        for x in w {
            self.0 = (self.0.rotate_left(5) ^ u64::from_le_bytes(*x)).wrapping_mul(0x517cc1b727220a95);
        }
        for x in r {
            self.0 = (self.0.rotate_left(5) ^ *x as u64).wrapping_mul(0x517cc1b727220a95);
        }
    }
    fn finish(&self) -> u64 {
        self.0 ^ self.0 >> 32
    }
}
type Build = BuildHasherDefault<Quick>;

#[derive(Default)]
struct Node {
    data: Option<Vec<u8>>,
    czxid: i64,
    mzxid: i64,
    pzxid: i64,
    ctime: i64,
    mtime: i64,
    version: i32,
    cversion: i32,
    owner: i64,
    made: i32,
    kids: HashSet<Box<[u8]>, Build>,
}

pub struct Tree {
    nodes: HashMap<Box<[u8]>, Node, Build>,
    pub zxid: i64,
    pub now: i64,
}

const NO_NODE: i32 = -101;
const BAD_VERSION: i32 = -103;
const NODE_EXISTS: i32 = -110;
const NOT_EMPTY: i32 = -111;
const UNIMPLEMENTED: i32 = -6;
pub const CLOSE: i32 = -11;

pub fn int(b: &[u8], at: usize) -> i32 {
    b.get(at..at + 4).map_or(0, |x| i32::from_be_bytes(x.try_into().unwrap()))
}
/// A buffer or string at `at`, and where it ends. Null is `None`.
fn field(b: &[u8], at: usize) -> (Option<&[u8]>, usize) {
    let l = int(b, at);
    if l < 0 { (None, at + 4) } else { (b.get(at + 4..at + 4 + l as usize), at + 4 + l as usize) }
}

fn put(o: &mut Vec<u8>, b: Option<&[u8]>) {
    o.extend_from_slice(&b.map_or(-1, |b| b.len() as i32).to_be_bytes());
    o.extend_from_slice(b.unwrap_or(b""));
}
fn put_stat(o: &mut Vec<u8>, n: &Node) {
    let mut s = [0u8; 68];
    for (i, v) in [n.czxid, n.mzxid, n.ctime, n.mtime].into_iter().enumerate() {
        s[i * 8..i * 8 + 8].copy_from_slice(&v.to_be_bytes());
    }
    for (i, v) in [n.version, n.cversion, 0].into_iter().enumerate() {
        s[32 + i * 4..36 + i * 4].copy_from_slice(&v.to_be_bytes());
    }
    s[44..52].copy_from_slice(&n.owner.to_be_bytes());
    s[52..56].copy_from_slice(&(n.data.as_ref().map_or(0, Vec::len) as i32).to_be_bytes());
    s[56..60].copy_from_slice(&(n.kids.len() as i32).to_be_bytes());
    s[60..].copy_from_slice(&n.pzxid.to_be_bytes());
    o.extend_from_slice(&s);
}
fn split(path: &[u8]) -> (&[u8], &[u8]) {
    let i = path.iter().rposition(|c| *c == b'/').unwrap_or(0);
    (if i == 0 { b"/" } else { &path[..i] }, path.get(i + 1..).unwrap_or(b""))
}

impl Tree {
    pub fn new() -> Tree {
        let mut nodes: HashMap<Box<[u8]>, Node, Build> = HashMap::default();
        nodes.insert(b"/"[..].into(), Node { data: Some(vec![]), ..Default::default() });
        Tree { nodes, zxid: 0, now: 0 }
    }

    /// Does one request and appends its reply. True: it was a write, to be logged with the zxid that the tree now has.
    pub fn serve(&mut self, conn: u32, frame: &[u8], out: &mut Packet) -> bool {
        let (xid, op) = (int(frame, 0), int(frame, 4));
        let start = out.bytes.len();
        out.bytes.extend_from_slice(&[0; 20]);
        let before = self.zxid;
        let r = self.apply(op, frame, &mut out.bytes);
        if r.is_err() {
            out.bytes.truncate(start + 20);
        }
        let len = out.bytes.len() - start;
        let h = &mut out.bytes[start..start + 20];
        h[..4].copy_from_slice(&(len as i32 - 4).to_be_bytes());
        h[4..8].copy_from_slice(&xid.to_be_bytes());
        h[8..16].copy_from_slice(&self.zxid.to_be_bytes());
        h[16..].copy_from_slice(&r.err().unwrap_or(0).to_be_bytes());
        out.index.push((conn, len as u32, 0));
        self.zxid != before
    }

    fn apply(&mut self, op: i32, f: &[u8], o: &mut Vec<u8>) -> Result<(), i32> {
        let (path, at) = if f.len() > 8 { field(f, 8) } else { (None, 8) };
        let path = path.unwrap_or(b"/");
        match op {
            5 => {
                // setData
                let (data, at) = field(f, at);
                let n = self.nodes.get_mut(path).ok_or(NO_NODE)?;
                let v = int(f, at);
                if v != -1 && v != n.version {
                    return Err(BAD_VERSION);
                }
                self.zxid += 1;
                match (&mut n.data, data) {
                    (Some(old), Some(d)) => {
                        old.clear();
                        old.extend_from_slice(d);
                    }
                    (old, d) => *old = d.map(<[u8]>::to_vec),
                }
                n.version += 1;
                (n.mzxid, n.mtime) = (self.zxid, self.now);
                put_stat(o, n);
            }
            1 | 15 => {
                // create, create2
                let (data, mut at) = field(f, at);
                let acls = int(f, at).max(0);
                at += 4;
                for _ in 0..acls {
                    at = field(f, field(f, at + 4).1).1;
                }
                let flags = int(f, at);
                let (parent, _) = split(path);
                let p = self.nodes.get_mut(parent).ok_or(NO_NODE)?;
                let mut full = path.to_vec();
                if flags & 2 != 0 {
                    full.extend_from_slice(format!("{:010}", p.made).as_bytes());
                }
                let (_, name) = split(&full);
                if !p.kids.insert(name.into()) {
                    return Err(NODE_EXISTS);
                }
                self.zxid += 1;
                (p.pzxid, p.cversion, p.made) = (self.zxid, p.cversion + 1, p.made + 1);
                let n = Node {
                    data: data.map(<[u8]>::to_vec),
                    czxid: self.zxid,
                    mzxid: self.zxid,
                    pzxid: self.zxid,
                    ctime: self.now,
                    mtime: self.now,
                    ..Default::default()
                };
                put(o, Some(&full));
                if op == 15 {
                    put_stat(o, &n);
                }
                self.nodes.insert(full.into(), n);
            }
            2 => {
                // delete
                let n = self.nodes.get(path).ok_or(NO_NODE)?;
                let v = int(f, at);
                if v != -1 && v != n.version {
                    return Err(BAD_VERSION);
                }
                if !n.kids.is_empty() {
                    return Err(NOT_EMPTY);
                }
                self.zxid += 1;
                self.nodes.remove(path);
                let (parent, name) = split(path);
                let p = self.nodes.get_mut(parent).ok_or(NO_NODE)?;
                p.kids.remove(name);
                (p.pzxid, p.cversion) = (self.zxid, p.cversion + 1);
            }
            4 => {
                let n = self.nodes.get(path).ok_or(NO_NODE)?;
                put(o, n.data.as_deref());
                put_stat(o, n);
            }
            3 => put_stat(o, self.nodes.get(path).ok_or(NO_NODE)?),
            8 | 12 => {
                // getChildren, getChildren2
                let n = self.nodes.get(path).ok_or(NO_NODE)?;
                o.extend_from_slice(&(n.kids.len() as i32).to_be_bytes());
                for k in &n.kids {
                    put(o, Some(k));
                }
                if op == 12 {
                    put_stat(o, n);
                }
            }
            9 => put(o, Some(path)), // sync
            11 => {}                 // ping
            CLOSE => self.zxid += 1,
            _ => return Err(UNIMPLEMENTED),
        }
        Ok(())
    }
}

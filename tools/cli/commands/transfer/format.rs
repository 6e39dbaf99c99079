//! The file of `export` and `import`.
//!
//! ```json
//! {"format": "zookeeper-subtree", "version": 1, "path": "/services", "znodes": [
//! {"path":"","data":null,"acl":["world:anyone:cdrwa"]},
//! {"path":"/a","data":"hello","acl":["world:anyone:cdrwa"]},
//! {"path":"/a/b","base64":"/w==","acl":["world:anyone:cdrwa"]}
//! ]}
//! ```
//!
//! There is one znode per line, with parents before their children, sorted names, and paths relative to the first. So
//! `diff` can compare two exports, and a deep tree does not lead to deeply nested JSON. `data` is null or text; data
//! that is not UTF-8 is in `base64`. Versions, times and zxids are not exported, and neither are ephemerals, which
//! belong to their session. `ringkeeper-snapshot export` also writes `"container":true`, or the time to live in ms as
//! `"ttl":5000`. Servers do not show these to clients. `"sequence":42` is the counter of sequential names, if it is
//! above the number of children, or if a child has such a name.
//!
//! A field that is unknown, repeated or of another type is an error, because it may be an ACL that was meant to count.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};

use ringkeeper_core::proto::client::Acl;
use ringkeeper_core::proto::op::CreateMode;
use ringkeeper_storage::snapshot::compression::Compression;
use ringkeeper_tools::acl::is_masked;
use ringkeeper_tools::text;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use crate::client::path;
use crate::commands::acl;
use crate::commands::nodes::from_base64;
use crate::failure::Failure;
use crate::hints;
use crate::output::perms_text;
use crate::output::{acl_text, base64};

const FORMAT: &str = "zookeeper-subtree";
const VERSION: u32 = 1;
/// Different faults that an error names. Further ones are only counted.
const FAULTS_SHOWN_MAX: usize = 50;

/// A znode of an export.
#[derive(PartialEq, Debug)]
pub struct Node {
    /// Relative to the path of the export, and empty for that itself.
    pub path: String,
    /// `None` if the file says nothing about it, and `Some(None)` for null.
    pub data: Option<Option<Vec<u8>>>,
    /// `None` if the file says nothing about it.
    pub acl: Option<Vec<Acl>>,
    /// For a new znode.
    pub mode: CreateMode,
    /// 0 without a time to live.
    pub ttl_ms: i64,
    /// The counter of sequential names, if the creation of the children does not restore it.
    pub sequence: Option<u32>,
}

/// Reads and checks a complete export, so that an invalid one changes nothing. Returns its path and its znodes. Without
/// `with_acl`, no znode has an ACL.
pub fn read(file: &str, with_acl: bool) -> Result<(String, Vec<Node>), Failure> {
    let read = if file == "-" { read_unpacked(io::stdin()) } else { File::open(file).and_then(read_unpacked) };
    let text = read.map_err(|error| Failure::malformed(format!("{file}: {error}")))?;
    let parsed = if with_acl { parse::<true>(&text) } else { parse::<false>(&text) };
    parsed.map_err(|why| Failure::malformed(format!("{file} is not an export of a subtree: {why}")))
}

/// Reads a text, which may be packed with gzip.
fn read_unpacked(input: impl Read) -> io::Result<String> {
    let mut input = BufReader::new(input);
    let is_packed = input.fill_buf()?.starts_with(Compression::Gzip.magic());
    if is_packed { text::read(Compression::Gzip.reader(input)) } else { text::read(input) }
}

fn parse<const WITH_ACL: bool>(text: &str) -> Result<(String, Vec<Node>), String> {
    let Raw::<WITH_ACL> { format, version, path, znodes, unknown } = serde_json::from_str(text).map_err(|error| {
        if error.is_eof() { "it ends in the middle. Copy or export it again".to_owned() } else { error.to_string() }
    })?;
    if format != FORMAT || version.as_f64() != Some(VERSION.into()) {
        return Err(format!("it does not say \"format\": \"{FORMAT}\", \"version\": {VERSION}"));
    }
    let mut faults: Vec<String> = unknown.keys().map(|name| format!("the field {name:?} is unknown")).collect();
    if !path.is_string() {
        faults.push("there is no path".to_owned());
    }
    if znodes.is_none() {
        faults.push("there are no znodes".to_owned());
    }
    let mut nodes = Vec::new();
    let mut seen = BTreeSet::new();
    for (Checked(node), number) in znodes.into_iter().flatten().zip(1..) {
        match node {
            Ok(node) => nodes.push(node),
            // A script makes the same mistake in each znode, so only the first is named.
            Err((path, reasons)) => {
                let new = reasons.into_iter().filter(|why| seen.insert(why.clone()));
                faults.extend(new.map(|why| format!("znode {number} ({path}): {why}")));
            }
        }
    }
    if faults.len() > FAULTS_SHOWN_MAX {
        let more = faults.split_off(FAULTS_SHOWN_MAX).len();
        faults.push(format!("and {more} more faults"));
    }
    if !faults.is_empty() {
        return Err(faults.join("\n"));
    }
    infer_sequences(&mut nodes);
    Ok((path.as_str().unwrap_or_default().to_owned(), nodes))
}

/// Finds counters in the names of children, because exports of earlier releases have none.
fn infer_sequences(nodes: &mut [Node]) {
    // By parent: the number of children, and the counter that their names need.
    let mut parents: HashMap<String, (u32, u32)> = HashMap::new();
    for (parent, name) in nodes.iter().filter_map(|node| node.path.rsplit_once('/')) {
        let (children, needed) = parents.entry(parent.to_owned()).or_default();
        *children += 1;
        *needed = ringkeeper_storage::offline::subtree::counter_after(name).unwrap_or(0).max(*needed);
    }
    for node in nodes.iter_mut().filter(|node| node.sequence.is_none()) {
        node.sequence =
            parents.get(&node.path).filter(|(children, needed)| needed > children).map(|(_, needed)| *needed);
    }
}

impl Node {
    pub fn data(&self) -> Option<&[u8]> {
        self.data.as_ref()?.as_deref()
    }

    pub fn json(&self) -> Value {
        let mut object = Map::new();
        object.insert("path".to_owned(), self.path.as_str().into());
        match self.data().map(std::str::from_utf8) {
            None => object.insert("data".to_owned(), Value::Null),
            Some(Ok(text)) => object.insert("data".to_owned(), text.into()),
            Some(Err(_)) => object.insert("base64".to_owned(), base64(self.data().unwrap_or_default()).into()),
        };
        if let Some(list) = &self.acl {
            object.insert("acl".to_owned(), list.iter().map(acl_text).collect());
        }
        if let Some(counter) = self.sequence {
            object.insert("sequence".to_owned(), counter.into());
        }
        Value::Object(object)
    }

    /// Returns all faults of the znode.
    fn parse(fields: &[(String, Value)], with_acl: bool) -> Result<Node, Vec<String>> {
        let mut node = Node {
            path: String::new(),
            data: None,
            acl: None,
            mode: CreateMode::Persistent,
            ttl_ms: 0,
            sequence: None,
        };
        let mut faults = Vec::new();
        let mut names = BTreeSet::new();
        for (name, value) in fields {
            if !names.insert(name.as_str()) {
                faults.push(format!("the field {name:?} appears twice"));
            } else if with_acl || name != "acl" {
                faults.extend(node.set(name, value).err());
            }
        }
        if !names.contains("path") {
            faults.push("there is no path".to_owned());
        }
        if faults.is_empty() { Ok(node) } else { Err(faults) }
    }

    fn set(&mut self, name: &str, value: &Value) -> Result<(), String> {
        let is_not = |wanted: &str| format!("{name} is not {wanted}");
        match (name, value) {
            ("path", Value::String(text)) => {
                if !text.is_empty() {
                    path::validate(text)?;
                }
                self.path = text.clone();
            }
            ("data", Value::Null) => _ = self.data.get_or_insert(None),
            ("base64" | "container" | "ttl" | "sequence", Value::Null) | ("container", Value::Bool(false)) => {}
            ("data" | "base64", _) if self.data().is_some() => return Err("there are both data and base64".to_owned()),
            ("data", Value::String(text)) => self.data = Some(Some(text.clone().into_bytes())),
            ("base64", Value::String(text)) => {
                self.data = Some(Some(from_base64(text).map_err(|failure| failure.text)?))
            }
            ("path" | "data" | "base64", _) => return Err(is_not("a string")),
            ("acl", Value::Array(list)) => self.acl = Some(parse_acl(list)?),
            ("acl", _) => return Err(is_not("a list such as [\"world:anyone:r\"]")),
            ("container" | "ttl", _) if self.mode != CreateMode::Persistent => {
                return Err("there are both container and ttl".to_owned());
            }
            ("container", Value::Bool(true)) => self.mode = CreateMode::Container,
            ("container", _) => return Err(is_not("true or false")),
            ("ttl", _) => {
                self.ttl_ms = value.as_i64().filter(|ms| *ms > 0).ok_or_else(|| is_not("a positive number of ms"))?;
                self.mode = CreateMode::PersistentWithTtl;
            }
            ("sequence", _) => {
                let counter = value.as_u64().and_then(|number| number.try_into().ok());
                self.sequence = Some(counter.ok_or_else(|| is_not("a whole number"))?);
            }
            _ => return Err(format!("the field {name:?} is unknown")),
        }
        Ok(())
    }
}

fn parse_acl(list: &[Value]) -> Result<Vec<Acl>, String> {
    if list.is_empty() {
        return Err("acl has no entries; \"world:anyone:cdrwa\" permits everything".to_owned());
    }
    let parse = |entry: &Value| {
        let text = entry.as_str().ok_or("an entry of acl is not a string")?;
        match acl::parse_entry(text) {
            (Some(acl), _) if is_masked(&acl) => Err(format!(
                "{text} is masked, because the export was made without the ADMIN permission; -A imports without access \
                 control lists, and opens new znodes to everybody"
            )),
            (Some(acl), complaints) if complaints.is_empty() => {
                hints::check_auth(&acl, &perms_text(acl.perms)).map(|()| acl)
            }
            (_, complaints) => Err(format!("acl: {}", complaints.join(", "))),
        }
    };
    list.iter().map(parse).collect()
}

/// An export as a file has it.
#[derive(Deserialize)]
#[serde(bound = "")]
struct Raw<const WITH_ACL: bool> {
    #[serde(default)]
    format: Value,
    #[serde(default)]
    version: Value,
    #[serde(default)]
    path: Value,
    znodes: Option<Vec<Checked<WITH_ACL>>>,
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

/// A znode, or its path and its faults. It is checked as soon as it is read, because a list of JSON values would take
/// several times as much memory and time.
struct Checked<const WITH_ACL: bool>(Result<Node, (String, Vec<String>)>);

impl<'de, const WITH_ACL: bool> Deserialize<'de> for Checked<WITH_ACL> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let fields = deserializer.deserialize_map(Fields)?;
        let path = || fields.iter().find(|(name, _)| name == "path").map_or(&Value::Null, |(_, path)| path).to_string();
        Ok(Checked(Node::parse(&fields, WITH_ACL).map_err(|faults| (path(), faults))))
    }
}

/// Reads the fields of an object. A map would hide a repeated one.
struct Fields;

impl<'de> Visitor<'de> for Fields {
    type Value = Vec<(String, Value)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a znode")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(znodes: impl fmt::Display) -> String {
        format!(r#"{{"format": "{FORMAT}", "version": 1, "path": "/a", "znodes": [{znodes}]}}"#)
    }

    #[test]
    fn a_node_round_trips() {
        for data in [None, Some(vec![]), Some(b"text \"q\"".to_vec()), Some(vec![0xff, 0])] {
            let entries = ["digest:bob:hash=:cr", "world:anyone:r", "x509:CN=bob,O=keepers:r"];
            let acl = entries.iter().map(|text| acl::parse_entry(text).0).collect();
            let data = Some(data);
            let mode = CreateMode::Persistent;
            let node = Node { path: "/a b".into(), data, acl, mode, ttl_ms: 0, sequence: Some(7) };
            let text = file(node.json());
            assert_eq!(parse::<false>(&text).unwrap().1[0].acl, None);
            assert_eq!(parse::<true>(&text).unwrap().1, [node]);
        }
    }

    #[test]
    fn a_field_that_is_not_understood_is_named() {
        for (fields, named) in [
            (r#""data": 5"#, "data is not"),
            (r#""base64": "%""#, "not base64"),
            (r#""base64": 5"#, "base64 is not"),
            (r#""data": "a", "base64": "YQ==""#, "both data and base64"),
            (r#""acl": ["nonsense"]"#, "acl: nonsense"),
            (r#""acl": []"#, "acl has no"),
            (r#""acl": null"#, "acl is not"),
            (r#""acl": "ip:127.0.0.1:r""#, "acl is not"),
            (r#""acl": [{"scheme": "ip"}]"#, "entry of acl"),
            (r#""acl": ["digest:bob:x:cdrwa"]"#, "is masked"),
            (r#""acl": ["ip:127.0.0.1:r"], "acl": ["world:anyone:r"]"#, r#""acl" appears twice"#),
            (r#""ACL": ["ip:127.0.0.1:r"]"#, r#""ACL" is unknown"#),
            (r#""ttl": "5 s""#, "ttl is not"),
            (r#""ttl": 5, "container": true"#, "both container and ttl"),
            (r#""container": "yes""#, "container is not"),
        ] {
            let why = parse::<true>(&file(format!(r#"{{"path": "/b", {fields}}}"#))).unwrap_err();
            assert!(why.starts_with(r#"znode 1 ("/b"): "#) && why.contains(named), "{fields}: {why}");
        }
        for znode in ["{}", r#"{"path": "a"}"#, r#"{"path": "/a//b"}"#, r#"{"path": 1}"#, "1"] {
            assert!(parse::<true>(&file(znode)).is_err(), "{znode}");
        }
    }

    #[test]
    fn all_unknown_fields_are_named_once() {
        let text = file(r#"{"path": "", "acls": 1, "owner": 2}, {"path": "/b", "acls": 1, "value": 3}"#);
        let why = parse::<true>(&text.replacen('{', r#"{"acl": [], "#, 1)).unwrap_err();
        assert_eq!(["acl", "acls", "owner", "value"].map(|name| why.matches(&format!("{name:?}")).count()), [1; 4]);
    }
}

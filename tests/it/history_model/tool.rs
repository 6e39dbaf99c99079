//! Runs a program, and reads what it prints and leaves on disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fmt, fs};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringkeeper_core::types::{SessionId, Zxid};
use ringkeeper_testkit::*;
use serde_json::Value;

use super::truth::{TOP, Tree, Znode};

/// The result of a command.
pub struct Answer {
    command: String,
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

pub fn run(program: &str, arguments: &[&str]) -> Answer {
    let mut command = isolated_command(program_path(program));
    command.args(arguments);
    answer_of(command, format!("{program} {}", arguments.join(" ")))
}

/// `shown` stands for the command in the trace.
pub fn answer_of(mut command: Command, shown: String) -> Answer {
    let output = command.output().expect("it can be run");
    let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    Answer { command: shown, code: output.status.code(), out, err }
}

impl Answer {
    pub fn is_success(&self) -> bool {
        self.code == Some(0)
    }

    pub fn json_lines(&self) -> impl Iterator<Item = Value> {
        self.out.lines().map(|line| serde_json::from_str(line).expect("a line of JSON"))
    }

    /// The znodes that `at --json` has printed.
    pub fn tree(&self) -> Tree {
        let znode = |line: Value| {
            let path = line["path"].as_str().filter(|path| *path != "/" && !path.starts_with("/zookeeper"))?;
            let data = STANDARD.decode(line["data"].as_str().unwrap_or_default()).expect("base64");
            let znode = Znode {
                data: String::from_utf8_lossy(&data).into(),
                version: line["version"].as_i64()? as i32,
                is_protected: is_protected(&line),
                owner: Some(SessionId(hex_field(&line["owner"]))).filter(|owner| *owner != SessionId::NONE),
            };
            Some((path.into(), znode))
        };
        self.json_lines().filter_map(znode).collect()
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "      $ {}\n      exit code {:?}", self.command, self.code)?;
        let lines = self
            .out
            .lines()
            .filter(|line| !line.is_empty() && (!line.starts_with('{') || line.contains("\"finding\"")));
        lines.chain(self.err.lines()).try_for_each(|line| write!(f, "\n      | {line}"))
    }
}

/// The znodes in a file of `export --path /`, which has no versions.
pub fn exported_tree(file: &Path) -> Tree {
    let znode = |entry: &Value| {
        let path = entry["path"].as_str().filter(|path| path.starts_with(TOP))?;
        let data = entry["data"].as_str()?.into();
        Some((path.into(), Znode { data, version: 0, is_protected: is_protected(entry), owner: None }))
    };
    read_json(file)["znodes"].as_array().expect("a list").iter().filter_map(znode).collect()
}

fn is_protected(znode: &Value) -> bool {
    !znode["acl"].to_string().contains("anyone")
}

pub fn read_json(file: &Path) -> Value {
    serde_json::from_slice(&fs::read(file).expect("the tool has written it")).expect("JSON")
}

pub fn hex_field(field: &Value) -> i64 {
    field.as_str().and_then(|text| hex_after(text, "0x")).expect("a hex number")
}

pub fn hex_after(text: &str, prefix: &str) -> Option<i64> {
    let digits = text.split_once(prefix)?.1.split(|c: char| !c.is_ascii_hexdigit()).next()?;
    u64::from_str_radix(digits, 16).ok().map(|number| number as i64)
}

pub fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// The files whose names are `prefix` and a hex number, sorted by that.
pub fn numbered_files(dir: &Path, prefix: &str) -> Vec<(i64, PathBuf)> {
    let numbered = |entry: fs::DirEntry| {
        Some((i64::from_str_radix(entry.file_name().to_str()?.strip_prefix(prefix)?, 16).ok()?, entry.path()))
    };
    let mut files: Vec<_> = fs::read_dir(dir).into_iter().flatten().flatten().filter_map(numbered).collect();
    files.sort();
    files
}

/// The oldest first.
pub fn snapshots(dir: &Path) -> Vec<(Zxid, PathBuf)> {
    numbered_files(dir, "snapshot.").into_iter().map(|(zxid, path)| (Zxid(zxid), path)).collect()
}

/// All files at or below a path, with their bytes.
pub fn contents(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| contents(&entry.path())).collect(),
        Err(_) => fs::read(path).into_iter().map(|bytes| (path.to_owned(), bytes)).collect(),
    }
}

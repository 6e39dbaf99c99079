//! A transaction as a line of text, and as JSON.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringkeeper_core::proto::ErrorCode;
use ringkeeper_core::proto::txn::{CreateKind, LoggedTxn, Txn};
use ringkeeper_tools::counted::counted;
use ringkeeper_tools::offline::output::{acl_entries, acl_line, printable_path, quoted, truncated};
use ringkeeper_tools::offline::times;
use serde_json::{Map, Value, json};

use crate::logged::type_name;

/// The errors that a leader logs, with Apache's names (`KeeperException`).
const ERRORS: [(ErrorCode, &str); 20] = [
    (ErrorCode::Ok, "RolledBack"),
    (ErrorCode::RuntimeInconsistency, "RuntimeInconsistency"),
    (ErrorCode::MarshallingError, "MarshallingError"),
    (ErrorCode::Unimplemented, "Unimplemented"),
    (ErrorCode::BadArguments, "BadArguments"),
    (ErrorCode::NewConfigNoQuorum, "NewConfigNoQuorum"),
    (ErrorCode::ReconfigInProgress, "ReconfigInProgress"),
    (ErrorCode::NoNode, "NoNode"),
    (ErrorCode::NoAuth, "NoAuth"),
    (ErrorCode::BadVersion, "BadVersion"),
    (ErrorCode::NoChildrenForEphemerals, "NoChildrenForEphemerals"),
    (ErrorCode::NodeExists, "NodeExists"),
    (ErrorCode::NotEmpty, "NotEmpty"),
    (ErrorCode::SessionExpired, "SessionExpired"),
    (ErrorCode::InvalidAcl, "InvalidACL"),
    (ErrorCode::SessionMoved, "SessionMoved"),
    (ErrorCode::EphemeralOnLocalSession, "EphemeralOnLocalSession"),
    (ErrorCode::ReconfigDisabled, "ReconfigDisabled"),
    (ErrorCode::QuotaExceeded, "QuotaExceeded"),
    (ErrorCode::ThrottledOp, "ThrottledOp"),
];

/// The text without a newline at its end. It is one line, unless it is for a person.
pub fn line(logged: &LoggedTxn<'_>, data_bytes: usize, is_human: bool) -> String {
    let header = &logged.header;
    let name = type_name(logged.txn.type_code());
    let time = times::rfc3339(header.time.0);
    let zxid = header.zxid;
    let mut text = format!("{time} {zxid} session {} cxid {} {name}", header.session, header.cxid);
    put_body(&mut text, &logged.txn, data_bytes, is_human);
    text
}

fn put_body(text: &mut String, txn: &Txn, data_bytes: usize, is_human: bool) {
    let mut put = |part: std::fmt::Arguments<'_>| text.write_fmt(part).expect("a string takes any text");
    let data_of = |data: &Option<Cow<'_, [u8]>>| match data {
        None => "null".to_owned(),
        Some(data) => quoted(data, data_bytes),
    };
    match txn {
        Txn::CreateSession { timeout_ms } => put(format_args!(" timeout {timeout_ms} ms")),
        Txn::CloseSession { paths } => {
            for path in paths.iter().flatten() {
                put(format_args!(" {}", printable_path(path)));
            }
        }
        Txn::Create { path, data, acl, kind, with_stat: _, parent_cversion } => {
            put(format_args!(" {} data {} acl {}", printable_path(path), data_of(data), acl_line(acl)));
            match kind {
                CreateKind::Plain { ephemeral: true } => put(format_args!(" ephemeral")),
                CreateKind::Ttl(ttl_ms) => put(format_args!(" ttl {ttl_ms} ms")),
                CreateKind::Plain { ephemeral: false } | CreateKind::Container => {}
            }
            put(format_args!(" parent cversion {parent_cversion}"));
        }
        Txn::Delete { path, .. } => put(format_args!(" {}", printable_path(path))),
        Txn::SetData { path, data, version } | Txn::Reconfig { path, data, version } => {
            put(format_args!(" {} data {} version {version}", printable_path(path), data_of(data)));
        }
        Txn::SetAcl { path, acl, version } => {
            put(format_args!(" {} acl {} version {version}", printable_path(path), acl_line(acl)));
        }
        Txn::Check { path, version } => put(format_args!(" {} version {version}", printable_path(path))),
        Txn::Error { err } => match ERRORS.iter().find(|(known, _)| is_human && known.code() == *err) {
            Some((_, name)) => put(format_args!(" {err} ({name})")),
            None => put(format_args!(" {err}")),
        },
        Txn::Multi(parts) if is_human => {
            let outcome = if Txn::is_failed_multi(parts) { ", failed" } else { "" };
            put(format_args!(" of {}{outcome}", counted(parts.len(), "part")));
            for part in parts {
                text.extend(["\n    ", &type_name(part.type_code())]);
                put_body(text, part, data_bytes, is_human);
            }
        }
        Txn::Multi(parts) => {
            for (i, part) in parts.iter().enumerate() {
                text.push_str(if i == 0 { " [" } else { "; " });
                text.push_str(&type_name(part.type_code()));
                put_body(text, part, data_bytes, is_human);
            }
            text.push_str(if parts.is_empty() { " []" } else { "]" });
        }
    }
}

/// A JSON object.
pub fn value(logged: &LoggedTxn<'_>, file: &Path, offset: u64, data_bytes: Option<usize>) -> Value {
    let header = &logged.header;
    let mut object = Map::new();
    object.insert("file".to_owned(), json!(file.display().to_string()));
    object.insert("offset".to_owned(), json!(offset));
    object.insert("zxid".to_owned(), json!(header.zxid.to_string()));
    object.insert("time".to_owned(), json!(times::rfc3339(header.time.0)));
    object.insert("session".to_owned(), json!(header.session.to_string()));
    object.insert("cxid".to_owned(), json!(header.cxid));
    object.insert("type".to_owned(), json!(type_name(logged.txn.type_code())));
    put_fields(&mut object, &logged.txn, data_bytes);
    let deleted = deleted_paths(&logged.txn);
    if !deleted.is_empty() {
        object.insert("deleted".to_owned(), json!(deleted));
    }
    if let Some(digest) = logged.digest {
        object.insert("digest".to_owned(), json!(format!("0x{digest:x}")));
    }
    Value::Object(object)
}

fn deleted_paths<'a>(txn: &'a Txn<'_>) -> Vec<&'a str> {
    let mut deleted = Vec::new();
    for part in txn.applied_parts() {
        match part {
            Txn::Delete { path, .. } => deleted.push(&**path),
            Txn::CloseSession { paths } => deleted.extend(paths.iter().flatten().map(|path| &**path)),
            _ => {}
        }
    }
    deleted
}

fn put_fields(object: &mut Map<String, Value>, txn: &Txn, data_bytes: Option<usize>) {
    let mut put = |name: &str, value: Value| drop(object.insert(name.to_owned(), value));
    if let Some(path) = txn.path() {
        put("path", json!(path));
    }
    if let Txn::Create { data, .. } | Txn::SetData { data, .. } | Txn::Reconfig { data, .. } = txn {
        put("data", json!(data.as_ref().map(|data| STANDARD.encode(truncated(data, data_bytes)))));
        put("data_bytes", json!(data.as_ref().map(|data| data.len())));
    }
    match txn {
        Txn::CreateSession { timeout_ms } => put("timeout_ms", json!(timeout_ms)),
        Txn::CloseSession { paths } => {
            put("paths", json!(paths.as_ref().map(|paths| paths.iter().map(|path| &**path).collect::<Vec<_>>())))
        }
        Txn::Create { acl, kind, parent_cversion, .. } => {
            put("acl", json!(acl_entries(acl)));
            put("ephemeral", json!(matches!(kind, CreateKind::Plain { ephemeral: true })));
            put("parent_cversion", json!(parent_cversion));
            if let CreateKind::Ttl(ttl_ms) = kind {
                put("ttl_ms", json!(ttl_ms));
            }
        }
        Txn::SetData { version, .. } | Txn::Reconfig { version, .. } => put("version", json!(version)),
        Txn::SetAcl { acl, version, .. } => {
            put("acl", json!(acl_entries(acl)));
            put("version", json!(version));
        }
        Txn::Check { version, .. } => put("version", json!(version)),
        Txn::Error { err } => put("error", json!(err)),
        Txn::Delete { .. } => {}
        Txn::Multi(parts) => {
            let part = |part: &Txn| {
                let mut object = Map::new();
                object.insert("type".to_owned(), json!(type_name(part.type_code())));
                put_fields(&mut object, part, data_bytes);
                Value::Object(object)
            };
            put("parts", Value::Array(parts.iter().map(part).collect()));
        }
    }
}

//! A subtree as JSON, with one znode a line: the form that `ringkeeper-cli import` reads
//! (`tools/cli/commands/transfer.rs`).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringkeeper_core::proto::client::{Acl, AclList, perms};
use ringkeeper_core::tree::{ExtendedTypes, OwnerKind, Znode};
use serde_json::{Map, Value, json};

/// The letters of permissions, in the order of ZooKeeper's command line.
const LETTERS: [(i32, char); 5] =
    [(perms::CREATE, 'c'), (perms::DELETE, 'd'), (perms::READ, 'r'), (perms::WRITE, 'w'), (perms::ADMIN, 'a')];

/// The text between two znodes, and behind the last one.
pub const BETWEEN: &str = ",\n";
/// See [`BETWEEN`].
pub const END: &str = "\n]}\n";

/// No request sets the counter of sequential names. To restore it, a child with this name is created and deleted.
pub const FILLER: &str = "import-counter";
/// Most such children for all counters of a subtree together. Counters that would need more are reported.
pub const FILLERS_MAX: u32 = 2_000_000;
/// What no copy of a znode keeps.
pub const NOT_PRESERVED: &str = "Versions, zxids and times are new.";

/// The warning about a counter of sequential names that stays too low.
pub fn counter_warning(path: &str, counter: u32, why: &str) -> String {
    format!(
        "The counter of sequential names below {path} is not restored to {counter}, so new names may sort before old \
         ones, or repeat them. {why}"
    )
}

/// The least counter that continues behind a sequential name. Ten digits without a leading zero are more likely a time.
pub fn counter_after(name: &str) -> Option<u32> {
    let digits = name.get(name.len().checked_sub(10)?..)?;
    let is_number = digits.starts_with('0') && digits.bytes().all(|byte| byte.is_ascii_digit());
    if !is_number {
        return None;
    }
    digits.parse::<u32>().ok().map(|number| number + 1)
}

/// The line above the znodes. `root` is the path of the first.
pub fn head(root: &str) -> String {
    format!("{{\"format\": \"zookeeper-subtree\", \"version\": 1, \"path\": {}, \"znodes\": [\n", json!(root))
}

/// A znode, with its path below the first one. Sessions own ephemerals, so these are not exported.
pub fn line(below: &str, znode: Znode<'_>, acl: &AclList) -> String {
    let mut object = Map::from_iter([("path".to_owned(), json!(below))]);
    match znode.data().map(std::str::from_utf8) {
        None => object.insert("data".to_owned(), Value::Null),
        Some(Ok(text)) => object.insert("data".to_owned(), json!(text)),
        Some(Err(_)) => object.insert("base64".to_owned(), json!(STANDARD.encode(znode.data().unwrap_or_default()))),
    };
    object.insert("acl".to_owned(), json!(acl_entries(acl)));
    // Whether or not the server had extended types.
    match znode.meta().owner.kind(ExtendedTypes::On) {
        OwnerKind::Container => object.insert("container".to_owned(), json!(true)),
        OwnerKind::Ttl(ms) => object.insert("ttl".to_owned(), json!(ms)),
        OwnerKind::None | OwnerKind::Session(_) => None,
    };
    // The counter of sequential names. The children do not show it if they are ephemeral.
    let counter = znode.meta().cversion;
    let is_sequential = |child: Znode<'_>| str::from_utf8(child.name()).ok().and_then(counter_after).is_some();
    if i64::from(counter) > znode.child_count() as i64 || znode.children().any(is_sequential) {
        object.insert("sequence".to_owned(), json!(counter));
    }
    Value::Object(object).to_string()
}

/// The entries in the form `scheme:id:perms`. An id may contain commas.
pub fn acl_entries(acl: &AclList) -> Vec<String> {
    let text = |acl: &Acl| format!("{}:{}:{}", acl.id.scheme, acl.id.id, letters(acl.perms));
    acl.entries().map_or_else(|| vec!["world:anyone:cdrwa".to_owned()], |entries| entries.iter().map(text).collect())
}

/// The letters of ZooKeeper's command line for permissions.
pub fn letters(perms: i32) -> String {
    LETTERS.iter().filter(|(bit, _)| perms & bit != 0).map(|(_, letter)| *letter).collect()
}

/// The permissions for such letters. `None` if there is another one.
pub fn from_letters(text: &str) -> Option<i32> {
    let bit = |letter| LETTERS.iter().find(|(_, known)| *known == letter).map(|(bit, _)| *bit);
    text.chars().try_fold(0, |perms, letter| Some(perms | bit(letter)?))
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::proto::client::Id;

    use super::*;

    #[test]
    fn an_acl_has_a_text_for_each_entry() {
        let entry = |perms, scheme, id| Acl { perms, id: Id::new(scheme, id) };
        let acl = AclList::new(vec![entry(1, "x509", "CN=bob,O=keepers"), entry(31, "ip", "::1")]);
        assert_eq!(acl_entries(&acl), ["x509:CN=bob,O=keepers:r", "ip:::1:cdrwa"]);
        assert_eq!(acl_entries(&AclList::OPEN), ["world:anyone:cdrwa"]);
    }

    #[test]
    fn letters_stand_for_permissions() {
        assert_eq!((letters(31), letters(1), letters(0)), ("cdrwa".to_owned(), "r".to_owned(), String::new()));
        assert_eq!((from_letters("awrdc"), from_letters(""), from_letters("rx")), (Some(31), Some(0), None));
    }

    #[test]
    fn only_a_padded_number_is_a_sequence_number() {
        let names = ["job-0000000041", "0000000000", "t-1795301461", "job-41", "é0+00000001", "ééééééa"];
        assert_eq!(names.map(counter_after), [Some(42), Some(1), None, None, None, None]);
    }
}

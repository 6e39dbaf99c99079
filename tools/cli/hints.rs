//! Hints for a failed command. Apache's shell says only what happened.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringkeeper_common::spelling::edit_distance;
use ringkeeper_core::proto::client::Acl;
use sha1::{Digest as _, Sha1};

use crate::client::{Client, code, path};
use crate::failure::Failure;

/// Names from other shells and from older releases of Apache's, with the command that does the same here.
const FOREIGN: &[(&str, &str)] = &[
    ("cat", "get"),
    ("cd", "ls"),
    ("del", "delete"),
    ("dir", "ls"),
    ("ls2", "ls -s"),
    ("mkdir", "create"),
    ("put", "set"),
    ("rm", "delete"),
    ("rmr", "deleteall"),
    ("srvr", "status"),
    ("touch", "create"),
];
/// Options of the program. They are no options of a command.
const OF_PROGRAM: [&str; 7] =
    ["-server", "--server", "-timeout", "-client-configuration", "--ca", "--cert", "--login-file"];
/// Most children among which a similar name is looked for.
const SIMILAR_AMONG_MAX: i32 = 10_000;
/// Lengths in bytes of the digests that a server can use for passwords, from SHA-1 to SHA-512.
const DIGEST_BYTES: [usize; 5] = [20, 28, 32, 48, 64];

/// The known name that is most like a mistyped one.
pub fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let limit = if word.len() <= 3 { 1 } else { 2 };
    let lower = word.to_ascii_lowercase();
    let distance = |name: &str| edit_distance(&lower, &name.to_ascii_lowercase(), limit);
    let near = known.into_iter().filter_map(|name| Some((distance(name)?, name)));
    near.min_by_key(|(distance, _)| *distance).map(|(_, name)| name)
}

/// The hint for an unknown command.
pub fn for_command(word: &str, known: &[&'static str]) -> String {
    if word.parse::<u16>().is_ok() {
        return format!("A port belongs behind its host: -server HOST:{word}");
    }
    if is_server(word) {
        return format!("A server belongs behind its option: -server {word}");
    }
    if word.split_once(' ').is_some_and(|(name, _)| known.contains(&name)) {
        return format!("Leave out the quotes around the whole command: {word}");
    }
    if ["copy", "cp", "move", "mv"].contains(&word) {
        return "`export` and `import` copy a subtree".to_owned();
    }
    let foreign = FOREIGN.iter().find(|(name, _)| *name == word).map(|(_, here)| *here);
    match foreign.or_else(|| nearest(word, known.iter().copied())) {
        Some(name) => format!("Did you mean `{name}`?"),
        None => "`help` lists the commands".to_owned(),
    }
}

/// The hint for a failed command. `client` is the one that ran it.
pub fn for_failure(failure: &Failure, words: &[String], client: Option<&Client>) -> Option<String> {
    let name = words.first().map_or("", String::as_str);
    let path = failure.path().unwrap_or("/");
    let Some(code) = failure.code() else {
        return for_arguments(&failure.text, words);
    };
    Some(match code {
        code::AUTH_FAILED if name == "addauth" => {
            "The server accepts no such login. The usual one is: addauth digest USER:PASSWORD".to_owned()
        }
        code::AUTH_FAILED | code::CONNECTION_LOSS => return client.and_then(Client::problem),
        code::NO_NODE => {
            if let Some(chroot) = client.and_then(missing_chroot) {
                return Some(format!("{chroot}, the path behind the server's address, does not exist"));
            }
            let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
            match name {
                "create" if parent.is_empty() => return None,
                "create" => format!("Its parent {parent} is missing. `create -p` creates that too"),
                _ => return client.and_then(|client| similar(client, path, words)),
            }
        }
        code::NO_AUTH if name == "reconfig" => {
            "Log in as the super user first: addauth digest super:PASSWORD".to_owned()
        }
        code::NO_AUTH if matches!(name, "setquota" | "delquota") => {
            "A quota needs WRITE or ADMIN on its subtree, and write access below /zookeeper/quota. \
             `addauth digest USER:PASSWORD` logs you in"
                .to_owned()
        }
        code::NO_AUTH => {
            format!("`getAcl {path}` shows who may do this, and `addauth digest USER:PASSWORD` logs you in")
        }
        code::BAD_ARGUMENTS if name == "reconfig" => {
            let member = words.iter().find(|word| word.contains('=') && !word.contains(';'))?;
            // Without quotes, a command of the system's shell ends at the semicolon.
            format!("The port for clients is missing: \"{member};2181\"")
        }
        code::RECONFIG_DISABLED => "It needs reconfigEnabled=true in the zoo.cfg of each server".to_owned(),
        code::UNIMPLEMENTED if name == "create" => {
            "Times to live need extendedTypesEnabled=true in the zoo.cfg of each server".to_owned()
        }
        code::BAD_VERSION => format!("Somebody has changed it since. `stat {path}` shows the version"),
        code::NOT_EMPTY => format!("`deleteall {path}` deletes all below it too"),
        code::NODE_EXISTS if name == "import" => {
            "`import -f` replaces the data of existing znodes. `import FILE PATH` creates a copy at another path"
                .to_owned()
        }
        code::NODE_EXISTS if name == "create" => format!("`set {path} DATA` changes its data"),
        code::QUOTA_EXCEEDED => format!("`listquota {path}` shows the limits, if they are on this znode"),
        _ => return None,
    })
}

/// Whether a word is the address of a server.
fn is_server(word: &str) -> bool {
    let port = word.rsplit_once(':').filter(|(host, _)| !host.is_empty() && !word.contains('/'));
    port.is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// A word as the user has to type it.
pub fn quoted(word: &str) -> String {
    if !word.contains(char::is_whitespace) {
        return word.to_owned();
    }
    if word.contains('"') { format!("'{word}'") } else { format!("\"{word}\"") }
}

/// The hint for arguments that no server has seen: those in another order, and half-typed ones.
fn for_arguments(text: &str, words: &[String]) -> Option<String> {
    // An error without a text was printed earlier.
    if text.is_empty() {
        return None;
    }
    let name = words.first()?;
    let unknown = text.strip_prefix("Unrecognized option: ").and_then(|rest| rest.lines().next());
    if let Some(option) = unknown.filter(|option| OF_PROGRAM.contains(option)) {
        return Some(format!("{option} stands before the command: ringkeeper-cli {option} … {name} …"));
    }
    let arguments: Vec<&str> = words[1..].iter().map(String::as_str).filter(|word| !word.starts_with('-')).collect();
    let first = *arguments.first()?;
    let in_order = |begin: &str| {
        let rest = arguments.iter().filter(|word| **word != begin).map(|word| quoted(word));
        let all: Vec<String> = [name.clone(), quoted(begin)].into_iter().chain(rest).collect();
        all.join(" ")
    };
    let later_path = arguments[1..].iter().find(|word| word.starts_with('/') && !first.starts_with('/'));
    if text.contains("does not have the form scheme:id:perm") {
        return Some(match (name.as_str(), later_path) {
            ("create", _) => format!("Put data with blanks in quotes: create {first} \"hello world\""),
            (_, Some(path)) => format!("The path comes first: {}", in_order(path)),
            _ => "For example world:anyone:r".to_owned(),
        });
    }
    if name == "import" && first.starts_with('/') && arguments.get(1).is_some_and(|file| Path::new(file).is_file()) {
        return Some(format!("The file comes first: {}", in_order(arguments[1])));
    }
    if !text.starts_with("Path must") && !text.starts_with("Invalid path string") {
        return None;
    }
    if is_server(first) {
        let rest: Vec<String> = arguments[1..].iter().map(|word| quoted(word)).collect();
        return Some(format!("A server stands before the command: -server {first} {name} {}", rest.join(" ")));
    }
    if let Some(path) = later_path {
        return Some(format!("The path comes first: {}", in_order(path)));
    }
    let names: Vec<&str> = first.split('/').filter(|name| !name.is_empty()).collect();
    Some(format!("Did you mean {}?", quoted(&format!("/{}", names.join("/")))))
}

/// The znode that a mistyped or half-typed path probably means.
fn similar(client: &Client, path: &str, words: &[String]) -> Option<String> {
    let mut parent = "/".to_owned();
    let mut names = path.split('/').filter(|name| !name.is_empty());
    let missing = loop {
        let name = names.next()?;
        let child = path::join(&parent, name);
        match client.exists(&child, false).ok()? {
            Some(_) => parent = child,
            None => break name,
        }
    };
    let count = client.exists(&parent, false).ok()??.num_children;
    let children = if count <= SIMILAR_AMONG_MAX { client.children(&parent, false).ok()?.0 } else { return None };
    // Without quotes, a name with blanks becomes several words.
    let with_blanks = words.join(" ");
    let is_meant = |child: &&String| child.contains(' ') && with_blanks.contains(&path::join(&parent, child));
    let begins = |child: &&String| child.to_lowercase().starts_with(&missing.to_lowercase());
    let found = children.iter().find(is_meant).map(String::as_str);
    let found = found.or_else(|| nearest(missing, children.iter().map(String::as_str)));
    let found = found.or_else(|| children.iter().filter(begins).min().map(String::as_str))?;
    let whole = names.fold(path::join(&parent, found), |path, name| path::join(&path, name));
    let is_there = matches!(client.exists(&whole, false), Ok(Some(_)));
    let meant = if is_there { whole } else { path::join(&parent, found) };
    Some(format!("Did you mean {}?", quoted(&meant)))
}

/// Refuses a connection string that would lead elsewhere than its author thinks.
pub fn check_servers(text: &str) -> Result<(), String> {
    if let Some((scheme, _)) = text.split_once("://") {
        return Err(format!("Write the server as HOST:PORT, without {scheme}://"));
    }
    let list = text.split('/').next().unwrap_or_default();
    // The system takes a number for an address.
    match list.split(',').map(str::trim).find(|server| server.parse::<u32>().is_ok()) {
        Some(port) => Err(format!("{port} is no server. Write HOST:{port}")),
        None => Ok(()),
    }
}

/// The chroot of the client, if it does not exist.
fn missing_chroot(client: &Client) -> Option<&str> {
    let chroot = client.chroot()?;
    matches!(client.exists("/", false), Ok(None)).then_some(chroot)
}

/// Refuses an entry with a password in place of its digest: nobody could log in as that user.
pub fn check_digest(acl: &Acl, perms: &str) -> Result<(), Failure> {
    if acl.id.scheme != "digest" {
        return Ok(());
    }
    let Some((user, digest)) = acl.id.id.split_once(':') else { return Ok(()) };
    if is_digest(digest) {
        return Ok(());
    }
    Err(Failure::malformed(if digest == "x" {
        format!(
            "digest:{user}:x hides the digest of {user}'s password, and would lock {user} out. `addauth` as a user with \
             the permission a, and getAcl shows the digest"
        )
    } else {
        let digest = digest_of(&acl.id.id);
        format!("A digest belongs in the place of {user}'s password: digest:{user}:{digest}:{perms}")
    }))
}

/// Refuses text after `auth:`. The server ignores it, and enters all logins of the session, such as an old password.
pub fn check_auth(acl: &Acl, perms: &str) -> Result<(), String> {
    let text = &acl.id.id;
    if acl.id.scheme != "auth" || text.is_empty() {
        return Ok(());
    }
    let entry = match text.split_once(':') {
        Some((_, digest)) if is_digest(digest) => format!("digest:{text}:{perms}"),
        Some((user, _)) => format!("digest:{user}:{}:{perms}", digest_of(text)),
        None => format!("digest:{text}:PASSWORD:{perms}, and the shell prints the digest"),
    };
    Err(format!(
        "This ACL was not set, because the server would ignore the text after auth:. For all logins of this session, \
         write auth::{perms}. For one user, write {entry}"
    ))
}

fn is_digest(text: &str) -> bool {
    STANDARD.decode(text).is_ok_and(|digest| DIGEST_BYTES.contains(&digest.len()))
}

/// `login` is `USER:PASSWORD`.
fn digest_of(login: &str) -> String {
    STANDARD.encode(Sha1::digest(login))
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::proto::client::{Id, perms};

    use super::*;

    #[test]
    fn mistyped_and_foreign_commands_are_understood() {
        let known = ["create", "delete", "deleteall", "get", "getAcl", "ls", "set", "setAcl", "stat"];
        for (word, hint) in [
            ("gett", "Did you mean `get`?"),
            ("getacl", "Did you mean `getAcl`?"),
            ("craete", "Did you mean `create`?"),
            ("rm", "Did you mean `delete`?"),
            ("rmr", "Did you mean `deleteall`?"),
            ("get /app", "Leave out the quotes around the whole command: get /app"),
            ("cp", "`export` and `import` copy a subtree"),
            ("frobnicate", "`help` lists the commands"),
        ] {
            assert_eq!(for_command(word, &known), hint, "{word}");
        }
    }

    #[test]
    fn arguments_in_another_order_are_put_right() {
        let hint = |text: &str, line: &str| for_arguments(text, &crate::words::split(line));
        let slash = "Path must start with / character";
        for (text, line, expected) in [
            (slash, "get app", "Did you mean /app?"),
            (slash, "set \"hello world\" /app", "The path comes first: set /app \"hello world\""),
            (slash, "get zk1:2181 /app", "A server stands before the command: -server zk1:2181 get /app"),
            ("Path must not end with / character", "get /app/", "Did you mean /app?"),
            ("Invalid path string", "get //my/app", "Did you mean /my/app?"),
            (
                "/app does not have the form scheme:id:perm",
                "setAcl world:anyone:r /app",
                "The path comes first: setAcl /app world:anyone:r",
            ),
            ("anyone:r does not have the form scheme:id:perm", "setAcl /app anyone:r", "For example world:anyone:r"),
            (
                "Unrecognized option: -server\nls path",
                "ls / -server zk1",
                "-server stands before the command: ringkeeper-cli -server … ls …",
            ),
        ] {
            assert_eq!(hint(text, line).as_deref(), Some(expected), "{line}");
        }
        assert_eq!(hint("nope.json: No such file or directory", "import nope.json"), None);
    }

    #[test]
    fn servers_that_are_none_are_refused() {
        for (text, is_good) in
            [("zk1:2181,10.0.0.5/app", true), ("http://zk1:2181", false), ("127.0.0.1,2181", false), ("2181", false)]
        {
            assert_eq!(check_servers(text).is_ok(), is_good, "{text}");
        }
        assert_eq!(for_command("2181", &[]), "A port belongs behind its host: -server HOST:2181");
    }

    #[test]
    fn a_password_in_an_acl_is_refused_with_its_digest() {
        let check = |id: &str| check_digest(&Acl { perms: perms::ALL, id: Id::new("digest", id) }, "cdrwa");
        // The example of Apache's documentation.
        let digest = "super:xQJmxLMiHGwaqBvst5y6rkB6HQs=";
        assert!(check(digest).is_ok());
        assert!(check("super:admin").unwrap_err().text.ends_with(&format!(" digest:{digest}:cdrwa")));
        assert!(check("bob:x").unwrap_err().text.contains("hides"));
        assert!(check_digest(&Acl { perms: perms::ALL, id: Id::new("ip", "::1") }, "r").is_ok());
    }
}

//! Decides which parts of a configuration may be shown in the log, in messages and at the AdminServer.
//!
//! A value is shown only if the server knows what it means. A file that is shared with other programs has their secrets
//! under any name, so the text of unknown keys and of keys without effect is hidden.

use std::borrow::Cow;

use ringkeeper_common::properties::{self, Property};

use super::keys::{self, Support};
use super::values::Kind;

pub(super) const HIDDEN: &str = "(hidden)";

/// Parts of the names of secrets, in lower case.
const SECRET_NAMES: [&str; 9] =
    ["passw", "passphrase", "pwd", "secret", "superdigest", "consolelogin", "token", "credential", "user_"];
/// More words by which a comment announces a secret.
const SECRET_WORDS: [&str; 6] = ["pass", "pw", "pin", "key", "login", "digest"];
/// Usual values of keys without effect.
const HARMLESS: [&str; 9] = ["true", "false", "yes", "no", "JKS", "PKCS12", "PEM", "JDK", "sasl"];

/// The value of the key with this name, or [`HIDDEN`].
pub(super) fn shown<'a>(name: &str, value: &'a str) -> &'a str {
    let known = keys::find(name);
    let key = known.or_else(|| keys::nearest(name).map(|miss| miss.key));
    let is_understood = key.is_some_and(|key| {
        let is_used = known.is_some() && !matches!(key.support, Support::NoEffect(_));
        match key.kind {
            Kind::Secret => false,
            _ if is_used => true,
            Kind::Text => is_harmless(value),
            kind => kind.check(name, value).is_ok() || is_number_with_unit(value) || is_harmless(value),
        }
    });
    let has_part = |parts: &[&str]| parts.iter().any(|part| name.to_ascii_lowercase().contains(part));
    // Shorter than `password`, for misspelt keys. A family such as `superUser*` accepts any name.
    let is_named_secret =
        has_part(&["pas", "pwd", "secret"]) || key.is_some_and(|key| key.family().is_some()) && has_part(&SECRET_NAMES);
    let has_secret = secret_start(value).is_some() || value.split_once('#').is_some_and(|(_, it)| mentions_secret(it));
    let is_shown = (is_understood || key.is_none() && is_harmless(value)) && !is_named_secret && !has_secret;
    if is_shown || value.is_empty() { value } else { HIDDEN }
}

/// Whether a line is no setting at all. It may be a password, or a part of a private key, on a line of its own.
pub(super) fn is_stray(name: &str, value: &str) -> bool {
    value.trim_matches('=').is_empty() && keys::find(name).is_none() && keys::nearest(name).is_none()
}

/// A message that may quote a part of a value, without the rest from the first secret on.
pub(super) fn redacted(message: &str) -> Cow<'_, str> {
    match secret_start(message) {
        Some(start) => format!("{}{HIDDEN}", &message[..start]).into(),
        None => message.into(),
    }
}

/// The text of a configuration file with all secrets hidden, also in comments.
pub fn without_secrets(text: &[u8]) -> String {
    let Ok(lines) = properties::lines(text) else { return HIDDEN.to_owned() };
    let mut shown_text = String::new();
    let mut from = 0;
    let mut follows_secret = false;
    for line in lines {
        put_comments(&mut shown_text, &text[from..line.span.start], follows_secret);
        let hidden = hidden(&line);
        follows_secret = hidden.is_some();
        match hidden {
            Some(hidden) => shown_text.push_str(&hidden),
            None => shown_text.push_str(&String::from_utf8_lossy(&text[line.span.clone()])),
        }
        from = line.span.end;
    }
    put_comments(&mut shown_text, &text[from..], follows_secret);
    shown_text
}

/// Adds the comments and blank lines between settings.
fn put_comments(shown_text: &mut String, text: &[u8], follows_secret: bool) {
    // The secret itself may follow on a later line of the comment, and an old one below the new one.
    let mut is_announced = follows_secret;
    // A line ends with LF, CRLF or CR.
    for line in text.chunk_by(|byte, next| *byte != b'\n' && (*byte != b'\r' || *next == b'\n')) {
        let start = line.iter().position(|byte| !b"#! \t".contains(byte)).unwrap_or(line.len());
        let marks = String::from_utf8_lossy(&line[..start]);
        let comment = String::from_utf8_lossy(&line[start..]);
        let setting = properties::lines(&line[start..]).ok().and_then(|lines| lines.into_iter().next());
        let is_known = |name: &str| keys::find(name).is_some() || keys::nearest(name).is_some();
        let replacement = match setting.as_ref().filter(|setting| comment.contains('=') && is_known(&setting.key)) {
            Some(setting) => hidden(setting),
            None if comment.trim().is_empty() => None,
            None => (is_announced || comment.contains('=') || mentions_secret(&comment)).then(|| format!("{HIDDEN}\n")),
        };
        is_announced = (is_announced || replacement.is_some()) && !line.trim_ascii().is_empty();
        shown_text.extend([&*marks, replacement.as_deref().unwrap_or(&comment)]);
    }
}

/// The line with its secret hidden, if it may have one.
fn hidden(line: &Property) -> Option<String> {
    if is_stray(&line.key, &line.value) {
        return Some(format!("{HIDDEN}\n"));
    }
    let value = shown(&line.key, &line.value);
    (value != line.value).then(|| format!("{}={value}\n", line.key))
}

fn is_harmless(value: &str) -> bool {
    let is_class = value.starts_with("org.apache.zookeeper.") && value.chars().all(is_in_name);
    is_class || HARMLESS.iter().any(|word| word.eq_ignore_ascii_case(value))
}

fn is_number_with_unit(value: &str) -> bool {
    let unit = value.trim_start_matches(|c: char| c.is_ascii_digit());
    unit.len() < value.len() && unit.len() <= "KiB".len()
}

fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || "._-".contains(c)
}

fn mentions_secret(text: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    SECRET_NAMES.iter().any(|name| lower.contains(name))
        || lower.split(|c: char| !c.is_ascii_alphabetic()).any(|word| SECRET_WORDS.contains(&word))
        || secret_start(text).is_some()
}

/// Where a secret within a text begins: after `password=` and the like, in `://user:password@`, or after
/// `digest:user:`. A missing line break or a trailing backslash makes one line a part of another's value.
fn secret_start(text: &str) -> Option<usize> {
    let assigned = text.match_indices('=').map(|(at, _)| at).find(|at| {
        let name = text[..*at].rsplit(|c| !is_in_name(c)).next().unwrap_or_default().to_ascii_lowercase();
        SECRET_NAMES.iter().any(|part| name.contains(part))
    });
    let in_url = text.match_indices("://").map(|(at, _)| at + "://".len()).find(|at| {
        let authority = text[*at..].split(['/', ' ']).next().unwrap_or_default();
        authority.split_once('@').is_some_and(|(user, _)| user.contains(':'))
    });
    let in_digest = text.match_indices("digest:").map(|(at, scheme)| at + scheme.len()).find_map(|at| {
        let (user, _) = text[at..].split(' ').next()?.split_once(':')?;
        Some(at + user.len() + 1)
    });
    assigned.map(|at| at + 1).into_iter().chain(in_url).chain(in_digest).min()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::Config;

    #[test]
    fn no_text_of_a_configuration_has_a_secret() {
        let lines = [
            "sasl.jaas.config=org.example.LoginModule required username=\"app\" password=\"hunter2\";",
            "ssl.key=hunter2",
            "admin.apiKey=hunter2",
            "traceFile=hunter2",
            "flushDelay=hunter2",
            "jvm.pause.monitor=hunter2",
            "my.own=hunter2",
            "tickTim=hunter2",
            "superUserToken=hunter2",
            "hunter2\nhunter2",
            "hunter2==",
            "ssl.keystore.pasword=hunter2",
            "4lw.commands.whitelist=srvr,\\\nssl.keyStore.password=hunter2",
            "snapCount=5 ssl.keyStore.password=hunter2",
            "tickTime=2000 # the password is hunter2",
            "server.1=a:1:2 ssl.keyStore.password=hunter2",
            "enforce.auth.schemes=sasl password=hunter2",
            "ringkeeper.logLevel=https://bob:hunter2@example.com/",
            "ringkeeper.writesPerSecond.b=100 digest:bob:hunter2",
            "ssl.keyStore.password=new\n# old: hunter2",
            "#my.own=hunter2",
            "#ssl.key=hunter2",
            "# The old password:\n#\n#   hunter2",
            "ssl.keyStore.password=\\u12 hunter2",
        ];
        for line in lines {
            let text = format!("dataDir=/d\nclientPort=1\n{line}\n");
            let output = match Config::parse(text.as_bytes(), Path::new("zoo.cfg")) {
                Ok(loaded) => {
                    let warnings: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
                    format!("{warnings:?} {:?}", loaded.config.effective())
                }
                Err(error) => error.to_string(),
            };
            let output = output + &without_secrets(text.as_bytes());
            assert!(!output.contains("hunter2"), "{line}: {output}");
        }
    }

    #[test]
    fn ordinary_lines_are_shown() {
        let text = "# The number of ticks\ninitLimit=10\n#maxClientCnxns=60\n\nflushDelay=5\nssl.keyStore.type=PEM\n\
                    serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\nconnectionMaxTokens=5\n\
                    X509AuthenticationProvider.superUser=CN=pascal,O=Secret Inc\n";
        assert_eq!(without_secrets(text.as_bytes()), text);
    }
}

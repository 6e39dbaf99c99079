//! The error of a command: a text for the user, and the exit code of the program.

use serde_json::{Value, json};

use crate::client::Error;
use crate::client::error::code_name;

const EXIT_FAILED: u8 = 1;
const EXIT_INVALID: u8 = 2;
const EXIT_NOT_FOUND: u8 = 127;

/// The error of a command.
#[derive(Debug)]
pub struct Failure {
    /// The text for the user.
    pub text: String,
    /// The exit code, if this was the last command.
    pub exit: u8,
    /// The server's error code and path, if the error came from there.
    keeper: Option<(i32, Option<String>)>,
    /// What to do about it. Apache's shell prints no such text.
    pub hint: Option<String>,
}

impl Failure {
    /// Invalid arguments. No request was sent.
    pub fn malformed(text: impl Into<String>) -> Failure {
        Failure { text: text.into(), exit: EXIT_FAILED, keeper: None, hint: None }
    }

    /// A wrong option of a command that Apache's shell lacks.
    pub fn invalid(text: impl Into<String>) -> Failure {
        Failure { exit: EXIT_INVALID, ..Failure::malformed(text) }
    }

    /// An unknown command.
    pub fn not_found(command: &str) -> Failure {
        let text = format!("Command not found: Command not found {command}");
        Failure { text, exit: EXIT_NOT_FOUND, keeper: None, hint: None }
    }

    /// Adds a hint.
    pub fn with(self, hint: String) -> Failure {
        Failure { hint: Some(hint), ..self }
    }

    /// The code from the server or the client.
    pub fn code(&self) -> Option<i32> {
        self.keeper.as_ref().map(|(code, _)| *code)
    }

    /// The path in the server's error.
    pub fn path(&self) -> Option<&str> {
        self.keeper.as_ref().and_then(|(_, path)| path.as_deref())
    }

    /// Whether the error has this code from the server or client.
    pub fn is(&self, wanted: i32) -> bool {
        self.code() == Some(wanted)
    }

    /// The text without what only Java's shell needs, and the hint, in one line if the text has one.
    pub fn full_text(&self) -> String {
        let text = self.text.trim_end_matches(" : null").trim_end_matches(": null");
        // Apache's shell says it twice.
        let text = text.strip_prefix("Command not found: ").unwrap_or(text);
        match &self.hint {
            None => text.to_owned(),
            Some(hint) if text.ends_with(['.', '!', '?']) => format!("{text} {hint}"),
            Some(hint) => format!("{text}. {hint}"),
        }
    }

    pub fn json(&self) -> Value {
        let mut json = match &self.keeper {
            Some((code, path)) => {
                json!({"message": self.text, "code": code, "name": code_name(*code), "path": path})
            }
            None => json!({"message": self.text}),
        };
        if let Some(hint) = &self.hint {
            json["hint"] = hint.as_str().into();
        }
        json
    }
}

impl From<Error> for Failure {
    /// Uses the texts of `CliWrapperException`.
    fn from(error: Error) -> Failure {
        let Error::Keeper { code, path } = &error else { return Failure::malformed(error.to_string()) };
        let at = path.as_deref().unwrap_or("null");
        let text = match code {
            -101 => format!("Node does not exist: {at}"),
            -108 => format!("Ephemerals cannot have children: {at}"),
            -110 => format!("Node already exists: {at}"),
            -111 => format!("Node not empty: {at}"),
            -119 => format!("Not a read-only call: {at}"),
            -114 => format!("Acl is not valid : {at}"),
            -102 => format!("Insufficient permission : {at}"),
            -8 => format!("Arguments are not valid : {at}"),
            -103 => format!("version No is not valid : {at}"),
            -14 => "Another reconfiguration is in progress -- concurrent reconfigs not supported (yet)".to_owned(),
            -13 => "No quorum of new config is connected and up-to-date with the leader of last commmitted config - \
                    try invoking reconfiguration after new servers are connected and synced"
                .to_owned(),
            -125 => format!("Quota has exceeded : {at}"),
            _ => error.to_string(),
        };
        Failure { text, exit: EXIT_FAILED, keeper: Some((*code, path.clone())), hint: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_follows_in_the_same_line() {
        let mut failure = Failure::from(Error::Keeper { code: -102, path: None });
        assert_eq!(
            (failure.text.as_str(), failure.full_text().as_str()),
            ("Insufficient permission : null", "Insufficient permission")
        );
        failure.hint = Some("Log in".to_owned());
        assert_eq!(failure.full_text(), "Insufficient permission. Log in");
        assert_eq!(failure.json()["hint"], "Log in");
    }

    #[test]
    fn codes_have_apaches_words() {
        let text = |code, path: Option<&str>| Failure::from(Error::Keeper { code, path: path.map(str::to_owned) }).text;
        assert_eq!(text(-101, Some("/a")), "Node does not exist: /a");
        assert_eq!(text(-114, None), "Acl is not valid : null");
        assert_eq!(text(-4, Some("/a")), "KeeperErrorCode = ConnectionLoss for /a");
        assert_eq!(text(-123, None), "KeeperErrorCode = Reconfig is disabled");
        assert_eq!(text(-777, Some("/a")), "KeeperErrorCode = Unknown error -777 for /a");
    }
}

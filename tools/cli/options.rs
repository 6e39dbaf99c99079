//! The arguments of the program: Apache's options, `--json`, and an optional command.
//!
//! Source: `ZooKeeperMain.MyCommandOptions.parseOptions`. Options come first, and the first word without a dash begins
//! the command. Apache's shell ignores unknown options, which scripts may contain. But a misspelled option should not
//! open a shell on localhost, so unknown options are accepted only with a command.

use std::path::PathBuf;

use crate::client;
use crate::hints;
use crate::shell;

/// The default of `-server`.
pub const SERVER_VARIABLE: &str = "RINGKEEPER_CLI_SERVER";

/// The options with more than one letter, for mistyped ones.
const OPTIONS: [&str; 10] = [
    "-server",
    "-timeout",
    "-client-configuration",
    "-waitforconnection",
    "--ca",
    "--cert",
    "--login-file",
    "--json",
    "--help",
    "--version",
];

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProgramOptions {
    /// `-server`: the connection string.
    pub server: String,
    /// `-timeout`: the session timeout, not parsed yet.
    pub timeout: String,
    /// `-r`: accept a read-only server.
    pub read_only: bool,
    /// `-waitforconnection`: wait for a connection before the first command.
    pub wait_for_connection: bool,
    /// `-client-configuration`: a properties file.
    pub client_configuration: Option<PathBuf>,
    /// `--ca`: use TLS, and trust servers with certificates from these authorities.
    pub authorities: Option<PathBuf>,
    /// `--cert`: use TLS with this client certificate and key.
    pub certificate: Option<PathBuf>,
    /// `--login-file`: log in with the name and the password in this file.
    pub login_file: Option<PathBuf>,
    /// `--json`: print results as JSON.
    pub json: bool,
    /// The words of the command. Empty for an interactive session.
    pub command: Vec<String>,
}

/// Arguments that do not start a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EarlyExit {
    /// `--help`
    Help,
    /// `--version`
    Version,
    /// Invalid arguments.
    Wrong {
        why: String,
        /// Whether to print the error as JSON.
        json: bool,
    },
}

impl ProgramOptions {
    /// `server` is the value of [`SERVER_VARIABLE`].
    pub fn parse(
        arguments: impl IntoIterator<Item = String>,
        server: Option<String>,
    ) -> Result<ProgramOptions, EarlyExit> {
        let mut options = ProgramOptions {
            server: server.filter(|server| !server.is_empty()).unwrap_or_else(|| "localhost:2181".to_owned()),
            timeout: client::TIMEOUT_MS_DEFAULT.to_string(),
            read_only: false,
            wait_for_connection: false,
            client_configuration: None,
            authorities: None,
            certificate: None,
            login_file: None,
            json: false,
            command: Vec::new(),
        };
        let mut unknown = None;
        let mut arguments = arguments.into_iter();
        while let Some(argument) = arguments.next() {
            let mut value = || {
                let why = format!("Error: no argument found for option {argument}");
                arguments.next().ok_or(EarlyExit::Wrong { why, json: options.json })
            };
            match argument.as_str() {
                // The last two are the names in ringkeeper's other tools.
                "-server" | "--server" | "--servers" => options.server = value()?,
                "-timeout" | "--timeout" => options.timeout = value()?,
                "-client-configuration" | "--client-configuration" => {
                    options.client_configuration = Some(value()?.into())
                }
                "--ca" => options.authorities = Some(value()?.into()),
                "--cert" => options.certificate = Some(value()?.into()),
                "--login-file" => options.login_file = Some(value()?.into()),
                "-r" => options.read_only = true,
                "-waitforconnection" | "--waitforconnection" => options.wait_for_connection = true,
                "--json" => options.json = true,
                "-h" | "-help" | "--help" => return Err(EarlyExit::Help),
                "-V" | "-version" | "--version" => return Err(EarlyExit::Version),
                flag if flag.starts_with('-') => unknown = unknown.or(Some(argument)),
                _ => {
                    options.command.push(argument);
                    options.command.extend(arguments.by_ref());
                    // No command has such an option.
                    options.json |= shell::take_json(&mut options.command);
                }
            }
        }
        let is_command = options.command.first().is_some_and(|name| shell::names().contains(&name.as_str()));
        match unknown.filter(|flag| !is_command || flag.starts_with("--")) {
            Some(flag) => {
                let why = match hints::nearest(&flag, OPTIONS) {
                    Some(near) => format!("There is no option {flag}. Did you mean {near}?"),
                    None => format!("There is no option {flag}. ringkeeper-cli --help lists the options."),
                };
                Err(EarlyExit::Wrong { why, json: options.json })
            }
            None => Ok(options),
        }
    }
}

pub const ABOUT: &str = "Reads and changes the znodes of a ZooKeeper server: ringkeeper or Apache ZooKeeper.";
pub const MODES: &str = "\
With a COMMAND the program runs it and exits. Without one it reads commands from the terminal, or from
standard input, one a line.";
pub const EXAMPLES: &str = "\
Examples:
  ringkeeper-cli                                    begin a shell on localhost:2181
  ringkeeper-cli -server 10.0.0.5:2181 ls /         list the znodes at the top
  ringkeeper-cli create /greeting \"hello world\"     create a znode
  ringkeeper-cli --json get /greeting               print its data and metadata as JSON";

pub fn help() -> String {
    format!(
        "\
{ABOUT}

Usage: ringkeeper-cli [OPTION...] [COMMAND [ARGUMENT...]]

{MODES}

{EXAMPLES}

Options:
  -server HOST:PORT[,HOST:PORT...][/CHROOT]
                               the servers [default: ${SERVER_VARIABLE}, or localhost:2181];
                               all paths are below CHROOT
  -timeout MS                  the session timeout [default: {timeout}]
  -r                           accept a server in read-only mode
  -waitforconnection           connect first; fail if no server answers within the timeout
  -client-configuration FILE   a file of Java properties for clients
  --ca FILE                    connect by TLS, and trust this CA certificate
  --cert FILE                  show the server this certificate; its key is in the same file, or in NAME.key for
                               NAME.crt
  --login-file FILE            log in with the USER:PASSWORD in this file, by SASL or digest
  --json                       print the result of COMMAND as one JSON object
  --generate bash|zsh|fish|man print the completion script for a shell, or the manual page
  -h, --help                   print this text
  -V, --version                print the version

Commands (`ringkeeper-cli help COMMAND` explains one):
{commands}",
        timeout = client::TIMEOUT_MS_DEFAULT,
        commands = shell::summary()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<ProgramOptions, EarlyExit> {
        ProgramOptions::parse(line.split_whitespace().map(str::to_owned), None)
    }

    #[test]
    fn options_come_before_the_command() {
        let options = parse("-timeout 5000 -r -server a:1,b:2/c ls -s /").unwrap();
        assert_eq!((options.server.as_str(), options.timeout.as_str(), options.read_only), ("a:1,b:2/c", "5000", true));
        assert_eq!(options.command, ["ls", "-s", "/"]);
        assert_eq!(parse("ls / -server b").unwrap().server, "localhost:2181");
        // As other programs of ringkeeper call it.
        assert_eq!(
            (parse("--server b ls").unwrap().server, parse("--servers b ls").unwrap().server),
            ("b".into(), "b".into())
        );
    }

    #[test]
    fn an_unknown_option_is_ignored_only_before_a_command() {
        assert_eq!(parse("-bogus ls /").unwrap().command, ["ls", "/"]);
        // These must not open a shell or run a command on localhost.
        for line in ["-bogus", "-sever a:1 ls /", "--bogus ls /", "--json -bogus"] {
            let Err(EarlyExit::Wrong { why, json }) = parse(line) else { panic!("{line}") };
            assert!(why.starts_with("There is no option -") && json == line.starts_with("--json"), "{why}");
        }
    }

    #[test]
    fn a_missing_value_is_reported() {
        let why = "Error: no argument found for option -timeout".to_owned();
        assert_eq!(parse("-r -timeout"), Err(EarlyExit::Wrong { why, json: false }));
    }

    #[test]
    fn help_and_version_have_several_spellings() {
        for line in ["--help", "-h", "-help", "-server a:1 --help", "-h ls"] {
            assert_eq!(parse(line), Err(EarlyExit::Help), "{line}");
        }
        for line in ["--version", "-V", "-version"] {
            assert_eq!(parse(line), Err(EarlyExit::Version), "{line}");
        }
        // These options belong to the command.
        assert_eq!(parse("get -h").unwrap().command, ["get", "-h"]);
    }

    #[test]
    fn json_may_come_before_or_after_the_command() {
        assert!(parse("--json get /a").unwrap().json);
        let options = parse("get /a --json").unwrap();
        assert!(options.json);
        assert_eq!(options.command, ["get", "/a"]);
        assert!(!parse("get -- --json").unwrap().json);
    }
}

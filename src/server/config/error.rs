//! Errors before the server runs. Each is one line that tells an operator what to change.
//!
//! [`ConfigError`] terminates the process with exit code 2, [`StartError`] with 3. A [`Warning`] is printed, and
//! start-up continues.

use std::error::Error;
use std::fmt;
use std::io;
use std::path::PathBuf;

use ringkeeper_common::terminal::one_line;
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::meta::member_data;
use ringkeeper_storage::open::put_back;

use super::secrets;

/// The place where a key is set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyLocation {
    /// A line of the configuration file, counted from 1.
    Line(PathBuf, u32),
    /// The file as a whole, for a missing key.
    File(PathBuf),
    /// An environment variable, by name.
    Variable(String),
}

impl fmt::Display for KeyLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeyLocation::Line(path, line) => write!(f, "{}:{line}", path.display()),
            KeyLocation::File(path) => write!(f, "{}", path.display()),
            KeyLocation::Variable(name) => write!(f, "environment variable {name}"),
        }
    }
}

/// A configuration with which the server does not start.
#[derive(Debug)]
pub enum ConfigError {
    /// No configuration file was found.
    NotFound {
        /// Paths in the order in which they were tried.
        looked_at: Vec<PathBuf>,
    },
    /// The configuration file cannot be read.
    Unreadable { path: PathBuf, cause: io::Error },
    /// The text is not in properties syntax, or a line of an environment file cannot be read.
    Syntax { place: KeyLocation, what: String },
    /// A required key is not set.
    Missing {
        /// The file, or the line that makes the key necessary.
        place: KeyLocation,
        what: String,
        allowed: String,
    },
    /// A value that cannot be used.
    Invalid(Box<InvalidValue>),
    /// A host name without an address.
    UnknownHost(Box<InvalidValue>),
}

/// A value that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidValue {
    pub place: KeyLocation,
    /// The key as it is written there.
    pub key: String,
    /// The value as it may be shown: secrets are hidden.
    pub value: String,
    /// The error, in Apache's words if it has any.
    pub what: String,
    /// The allowed values. Empty if `what` names them.
    pub allowed: String,
}

impl InvalidValue {
    /// Turns the error into a warning, if the server starts anyway. `instead` says which value it uses.
    pub fn into_warning(self, instead: &str) -> Warning {
        let InvalidValue { place, key, value, what, .. } = self;
        Warning { misleads: true, ..Warning::new(place, format!("{key} = {value}: {what}; {instead}")) }
    }
}

impl From<InvalidValue> for ConfigError {
    fn from(invalid: InvalidValue) -> ConfigError {
        ConfigError::Invalid(Box::new(invalid))
    }
}

impl ConfigError {
    /// Exit code for these errors, the same as Apache's for bad arguments and configuration.
    pub const EXIT_CODE: u8 = 2;

    /// Exit code of a server that does not start because of this error. A host may get its address later, for example
    /// when the network is up. So systemd should start the server again, which it does not do after
    /// [`ConfigError::EXIT_CODE`].
    pub fn exit_code_of_server(&self) -> u8 {
        if matches!(self, ConfigError::UnknownHost(_)) { 1 } else { ConfigError::EXIT_CODE }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigError::NotFound { looked_at } => {
                let places: Vec<String> = looked_at.iter().map(|path| path.display().to_string()).collect();
                write!(f, "no configuration file; looked at {}", places.join(", "))?;
                if let Some(dir) = looked_at.iter().find(|path| path.is_dir()) {
                    write!(f, "; {} is a directory, so name the file in it", dir.display())?;
                }
                if let Some(file) = looked_at.iter().filter_map(|path| path.parent()).find(|path| path.is_file()) {
                    write!(f, "; {} is a file, so name its directory", file.display())?;
                }
                Ok(())
            }
            ConfigError::Unreadable { path, cause } => {
                write!(f, "{}: cannot read the configuration: {cause}", path.display())
            }
            ConfigError::Syntax { place, what } => write!(f, "{place}: {what}"),
            // The place is a file in a directory that the configuration names.
            ConfigError::Missing { place: KeyLocation::File(path), what, .. }
                if has_comment(&path.to_string_lossy()) =>
            {
                write!(f, "{}: {what}; {COMMENT_HINT}", as_utf_8(&path.to_string_lossy()))
            }
            ConfigError::Missing { place, what, allowed } => write!(f, "{place}: {what}; allowed: {allowed}"),
            ConfigError::Invalid(invalid) | ConfigError::UnknownHost(invalid) => write!(f, "{invalid}"),
        }
    }
}

/// `path:line: key = value: what is wrong; allowed: …`
impl fmt::Display for InvalidValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let InvalidValue { place, key, value, what, allowed } = self;
        let value = secrets::redacted(value);
        let what = secrets::redacted(what);
        let key = one_line(key);
        let what = one_line(&what);
        match has_comment(&value) {
            true if what.starts_with("For input string") => {
                write!(f, "{place}: {key} = {}: {COMMENT_HINT}", one_line(&as_utf_8(&value)))
            }
            true => write!(f, "{place}: {key} = {}: {what}; {COMMENT_HINT}", one_line(&as_utf_8(&value))),
            false => write!(f, "{place}: {key} = {}: {what}", one_line(&value)),
        }?;
        match allowed.as_str() {
            "" => Ok(()),
            allowed => write!(f, "; allowed: {allowed}"),
        }
    }
}

const COMMENT_HINT: &str = "` #` and the text after it are part of the value: put comments on their own line";

fn has_comment(value: &str) -> bool {
    // After a blank, a no-break space or a number.
    value
        .split_once('#')
        .is_some_and(|(before, _)| before.ends_with(char::is_whitespace) || before.parse::<i64>().is_ok())
        || value.contains(" #")
}

/// A value as its editor showed it. Like Java, the server reads the file as ISO-8859-1.
fn as_utf_8(value: &str) -> String {
    let bytes: Option<Vec<u8>> = value.chars().map(|c| u8::try_from(c).ok()).collect();
    bytes.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_else(|| value.to_owned())
}

impl Error for ConfigError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            ConfigError::Unreadable { cause, .. } => Some(cause),
            _ => None,
        }
    }
}

/// Something unusual in the configuration, with which the server starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    pub place: KeyLocation,
    pub what: String,
    /// The line has another effect than it says, as with Apache. The server starts, but `check-config --strict` fails.
    pub misleads: bool,
    /// The line misleads, and may ask for a protection that this server does not give. A trial is not ready.
    pub is_unenforced: bool,
}

impl Warning {
    /// A warning about a line that has the effect it says.
    pub fn new(place: KeyLocation, what: impl Into<String>) -> Warning {
        Warning { place, what: what.into(), misleads: false, is_unenforced: false }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, one_line(&secrets::redacted(&self.what)))
    }
}

/// The directory that an error is about. Apache's messages call the log directory the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirKind {
    /// The directory of the transaction log: `<dataLogDir>/version-2`.
    Log,
    /// The directory of the snapshots: `<dataDir>/version-2`.
    Snapshot,
}

impl fmt::Display for DirKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DirKind::Log => "data",
            DirKind::Snapshot => "snap",
        })
    }
}

/// A data directory with which the server does not start. The texts are those of Apache's `FileTxnSnapLog`.
#[derive(Debug)]
pub enum StartError {
    /// The directory is missing and `datadir.autocreate` is false.
    Missing { kind: DirKind, dir: PathBuf },
    /// The directory is missing and cannot be created.
    CannotCreate {
        kind: DirKind,
        dir: PathBuf,
        /// The system's error, with the path that it is about.
        cause: String,
    },
    /// The path exists, but the process may not use it, or it is not a directory.
    CannotWrite { kind: DirKind, dir: PathBuf, cause: io::Error },
    /// dataLogDir differs from dataDir, and contains a snapshot.
    SnapshotInLogDir { file: PathBuf },
    /// dataLogDir differs from dataDir, and dataDir contains a log.
    LogInSnapshotDir {
        file: PathBuf,
        /// The directory where the log belongs.
        log_dir: PathBuf,
        /// That directory already contains a log of ringkeeper.
        is_second: bool,
    },
    /// The log is still in the directory of the last start.
    LogLeftBehind {
        /// Its first segment.
        file: PathBuf,
        /// The directory where this start looks for it.
        log_dir: PathBuf,
    },
    /// The files that match `log.*` are from a backup, and the others are newer.
    OlderLogPutBack {
        /// The directory of both.
        log_dir: PathBuf,
    },
    /// There is no log, or only an old one, and its file system is not mounted.
    LogNotMounted {
        /// Where it was at the last start.
        mount: PathBuf,
        /// The file that says so.
        note: PathBuf,
    },
    /// The configuration is that of a standalone server, but a member of an ensemble has last used the data.
    MemberData {
        /// Where the data is.
        dirs: DataDirs,
    },
}

impl StartError {
    /// 3, as Apache has it for an unusable data directory. A file system may be mounted later, so systemd should start
    /// the server again, which it does after 1.
    pub fn exit_code(&self) -> u8 {
        if matches!(self, StartError::LogNotMounted { .. }) { 1 } else { 3 }
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const CHECK: &str = "Check if dataLogDir and dataDir configuration is correct.";
        match self {
            StartError::Missing { kind, dir } => write!(
                f,
                "Missing {kind} directory {}, automatic data directory creation is disabled \
                 (zookeeper.datadir.autocreate is false). Please create this directory manually.",
                dir.display()
            ),
            StartError::CannotCreate { kind, dir, cause } => {
                write!(f, "Unable to create {kind} directory {}: {cause}", dir.display())
            }
            StartError::CannotWrite { kind, dir, cause } => {
                write!(f, "Cannot write to {kind} directory {}: {cause}", dir.display())
            }
            StartError::SnapshotInLogDir { file } => {
                write!(f, "Log directory has snapshot files. {CHECK} Found {}", file.display())
            }
            StartError::LogInSnapshotDir { file, log_dir, is_second } => {
                write!(f, "Snapshot directory has log files. {CHECK} Found {}. ", file.display())?;
                let log_dir = log_dir.display();
                match is_second {
                    false => write!(f, "Move log.* and ringlog.* from there to {log_dir}"),
                    true => write!(
                        f,
                        "There is also a log in {log_dir}: find out with ringkeeper-log which one has the missing \
                         transactions, and move the other one away"
                    ),
                }
            }
            StartError::LogLeftBehind { file, log_dir } => write!(
                f,
                "The log is in another directory: found {}. Set dataLogDir as it was, or move *ringlog.* from there to {}",
                file.display(),
                log_dir.display()
            ),
            StartError::OlderLogPutBack { log_dir } => f.write_str(&put_back::refusal(log_dir)),
            StartError::LogNotMounted { mount, note } => write!(
                f,
                "The log is missing, because nothing is mounted at {}. Mount its file system; or, if you deleted or moved the \
                 log, remove {}",
                mount.display(),
                note.display()
            ),
            StartError::MemberData { dirs } => f.write_str(&member_data::refusal(dirs)),
        }
    }
}

impl Error for StartError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            StartError::CannotWrite { cause, .. } => Some(cause),
            _ => None,
        }
    }
}

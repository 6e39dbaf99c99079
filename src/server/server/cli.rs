//! The command line: zkServer.sh's verbs with its texts and exit codes, `check-config`, and the verbs for a move.
//!
//! Verbs write to a [`Console`] and return an exit code, so that tests can read their output. Only `start-foreground`
//! is not executed here: it returns [`Outcome::Serve`] or [`Outcome::List`].

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Parser, Subcommand};
use ringkeeper_common::terminal::shell_word;

use crate::config::{Config, ConfigError, Environment, Outline};
use crate::monitoring::health::Probe;

mod check_config;
mod daemon;
mod data_needs;
mod prepare_apache;
mod purge;
mod start_check;
mod status;
mod trial;

/// The output of `version`.
pub const VERSION_LINE: &str =
    concat!("ringkeeper, version ", env!("CARGO_PKG_VERSION"), " (compatible with Apache ZooKeeper 3.9.7)");

/// Exit code after success.
pub const EXIT_OK: u8 = 0;
/// Exit code for an unexpected error, and of zkServer.sh for any failure.
pub const EXIT_FAILURE: u8 = 1;

/// The arguments of the program.
#[derive(Debug, Parser)]
#[command(
    name = "ringkeeper",
    version,
    about = "A drop-in replacement for an Apache ZooKeeper server.",
    after_help = "Example:\n  ringkeeper start-foreground conf/zoo_sample.cfg"
)]
pub struct Cli {
    /// Directory of the configuration file (default: the variable ZOOCFGDIR)
    #[arg(long, value_name = "DIR", global = true)]
    config: Option<PathBuf>,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
enum Verb {
    /// Start a server in the background
    Start(File),
    /// Run a server until a signal stops it
    StartForeground(Foreground),
    /// Stop the server that start has started
    Stop(File),
    /// Check the configuration, stop, and start
    Restart(File),
    /// Print the server's mode, such as leader or follower
    Status(File),
    /// Check the health of the server on this machine, for the probes of a container
    Health(Health),
    /// Print the version
    Version,
    /// Print the command that start would run
    PrintCmd(File),
    /// Check a configuration and print the settings in use
    CheckConfig(check_config::Arguments),
    /// Follow a running Apache ensemble as an observer, and report whether it is ready for ringkeeper
    #[command(after_help = trial::HELP)]
    Trial(trial::Arguments),
    /// Prepare and check the data of a stopped server for the way back to Apache
    #[command(after_help = prepare_apache::HELP)]
    PrepareApache(File),
    /// Remove old snapshots and logs, as zkCleanup.sh does
    Purge(purge::Arguments),
}

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
struct File {
    /// Configuration file: a path, or a name in the configuration directory [default: zoo.cfg]
    #[arg(value_name = "CONFIG")]
    name: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
struct Health {
    /// The check. The exit code is 0 if it succeeds
    #[arg(value_enum)]
    probe: Probe,
    #[command(flatten)]
    file: File,
}

/// The main class of Apache's server, which a list of processes shows.
const MAIN_CLASS: &str = "org.apache.zookeeper.server.quorum.QuorumPeerMain";

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
struct Foreground {
    #[command(flatten)]
    file: File,
    /// The main class and the absolute path of the file, for programs that search a list of processes for them. If they
    /// are given, `file` has the path of the file already.
    #[arg(hide = true, num_args = 2)]
    listed: Vec<OsString>,
}

/// The output of the verbs.
pub struct Console<'a> {
    /// Results. Standard output.
    pub out: &'a mut dyn Write,
    /// Remarks. Standard error.
    pub err: &'a mut dyn Write,
    /// Whether a person reads the results, and no script.
    pub is_terminal: bool,
}

/// The remaining work of the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Exit with this code.
    Exit(u8),
    /// Run a server with this configuration file, and exit with its code.
    Serve(PathBuf),
    /// Replace this process by the same program with these arguments, which a list of processes then shows. If that
    /// fails, run a server with this configuration file.
    List(PathBuf, Vec<OsString>),
}

/// Executes the verb.
///
/// Errors only if the console cannot be written to. All other errors are printed there, and the exit code reports them.
pub fn run(cli: &Cli, environment: &Environment, console: &mut Console<'_>) -> io::Result<Outcome> {
    let file = match &cli.verb {
        Verb::Version => {
            writeln!(console.out, "{VERSION_LINE}")?;
            return Ok(Outcome::Exit(EXIT_OK));
        }
        Verb::Purge(arguments) => return purge::purge(arguments, console).map(Outcome::Exit),
        Verb::StartForeground(Foreground { file: File { name: Some(path) }, listed }) if !listed.is_empty() => {
            return Ok(Outcome::Serve(path.into()));
        }
        Verb::Start(file)
        | Verb::StartForeground(Foreground { file, .. })
        | Verb::Stop(file)
        | Verb::Restart(file)
        | Verb::Status(file)
        | Verb::Health(Health { file, .. })
        | Verb::PrintCmd(file)
        | Verb::Trial(trial::Arguments { file, .. })
        | Verb::PrepareApache(file)
        | Verb::CheckConfig(check_config::Arguments { file, .. }) => file,
    };
    let path = match environment.locate(file.name.as_deref(), cli.config.as_deref()) {
        Ok(path) => path,
        Err(error) => return config_failure(&error, console).map(Outcome::Exit),
    };
    writeln!(console.err, "Using config: {}", path.display())?;
    if let Verb::StartForeground(_) = cli.verb {
        // The argument must be text.
        if path.to_str().is_none() {
            return Ok(Outcome::Serve(path));
        }
        let whole = std::path::absolute(environment.working_dir.join(&path))?;
        let arguments = ["start-foreground".into(), path.clone().into(), MAIN_CLASS.into(), whole.into()];
        return Ok(Outcome::List(path, arguments.into()));
    }
    if let Verb::Trial(arguments) = &cli.verb {
        return trial::trial(&path, arguments, environment, console).map(Outcome::Exit);
    }
    if let Verb::CheckConfig(_) | Verb::PrepareApache(_) = cli.verb {
        let code = match (Config::load(&path, environment), &cli.verb) {
            (Ok(loaded), Verb::CheckConfig(arguments)) => check_config::check(loaded, arguments, environment, console),
            (Ok(loaded), _) => prepare_apache::prepare_apache(&loaded.config, console),
            (Err(error), _) => config_failure(&error, console),
        };
        return code.map(Outcome::Exit);
    }
    let outline = match Outline::read(&path) {
        Ok(outline) => outline,
        Err(error) => return config_failure(&error, console).map(Outcome::Exit),
    };
    let site = ServerPaths::new(path, outline, environment);
    let code = match cli.verb {
        Verb::Start(_) => daemon::start(&site, console)?,
        Verb::Stop(_) => daemon::stop(&site, console)?,
        Verb::Restart(_) => daemon::restart(&site, console)?,
        Verb::Status(_) => status::status(&site.outline, console)?,
        Verb::Health(Health { probe, .. }) => status::health(&site.outline, probe, console)?,
        Verb::PrintCmd(_) => {
            // As in zkServer.sh. If this fails, the printed command reports the missing directory.
            let _ = site.console_log.parent().map(|dir| std::fs::create_dir_all(environment.working_dir.join(dir)));
            writeln!(console.out, "{}", site.command_line())?;
            EXIT_OK
        }
        Verb::StartForeground(_)
        | Verb::CheckConfig(_)
        | Verb::Trial(_)
        | Verb::PrepareApache(_)
        | Verb::Purge(_)
        | Verb::Version => {
            unreachable!("returned above")
        }
    };
    Ok(Outcome::Exit(code))
}

/// Prints Apache's line for any configuration error, then the error. Returns the exit code for it.
pub fn config_failure(error: &ConfigError, console: &mut Console<'_>) -> io::Result<u8> {
    writeln!(console.err, "Invalid config, exiting abnormally")?;
    writeln!(console.err, "{error}")?;
    Ok(ConfigError::EXIT_CODE)
}

/// The files around one configured server.
struct ServerPaths<'a> {
    environment: &'a Environment,
    /// Configuration file, with a `/` in it.
    path: PathBuf,
    outline: Outline,
    /// `ZOOPIDFILE`, or `<dataDir>/zookeeper_server.pid`; `None` without either.
    pid_file: Option<PathBuf>,
    /// `<ZOO_LOG_DIR>/zookeeper-<user>-server-<host>.out`
    console_log: PathBuf,
}

impl<'a> ServerPaths<'a> {
    fn new(path: PathBuf, outline: Outline, environment: &'a Environment) -> ServerPaths<'a> {
        let pid_file = match environment.get("ZOOPIDFILE") {
            Some(file) => Some(PathBuf::from(file)),
            None => outline.data_dir().map(|dir| dir.join("zookeeper_server.pid")),
        };
        // Without a slash, the started server would search for the name again.
        let bare = path.parent().is_some_and(|dir| dir.as_os_str().is_empty());
        ServerPaths {
            environment,
            path: if bare { Path::new(".").join(path) } else { path },
            outline,
            pid_file,
            console_log: console_log(environment),
        }
    }

    /// The command of `start` with the variables that affect the server, as a line for any POSIX shell.
    fn command_line(&self) -> String {
        let word = |path: &Path| shell_word(&self.environment.working_dir.join(path).to_string_lossy()).into_owned();
        let assignment = |(name, value)| format!("{name}={} ", shell_word(value));
        let assignments: String = self.environment.of_the_server().map(assignment).collect();
        let env = if assignments.is_empty() { "" } else { "env " };
        let (program, config, log) = (word(&self.environment.program), word(&self.path), word(&self.console_log));
        format!("nohup {env}{assignments}{program} start-foreground {config} >>{log} 2>&1 </dev/null")
    }
}

fn console_log(environment: &Environment) -> PathBuf {
    let log_dir = match environment.get("ZOO_LOG_DIR") {
        Some(dir) => PathBuf::from(dir),
        None => match environment.program.parent() {
            // Installed by the Debian package.
            Some(dir) if dir == Path::new("/usr/bin") => PathBuf::from("/var/log/zookeeper"),
            // Unpacked from the tarball: bin/, conf/ and logs/ side by side.
            Some(dir) if dir.file_name() == Some("bin".as_ref()) => dir.with_file_name("logs"),
            _ => PathBuf::from("./logs"),
        },
    };
    let user = environment.get("USER").or_else(|| environment.get("LOGNAME"));
    let user = user.map_or_else(|| rustix::process::getuid().as_raw().to_string(), str::to_string);
    let host = match environment.get("HOSTNAME") {
        Some(host) => host.to_string(),
        None => {
            let system = rustix::system::uname();
            system.nodename().to_string_lossy().into_owned()
        }
    };
    log_dir.join(format!("zookeeper-{user}-server-{host}.out"))
}

#[cfg(test)]
mod tests;

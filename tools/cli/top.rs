//! `top`: shows reads and writes by path, session and address, live. It queries AdminServers, and needs no session.

mod activity;
mod view;

use std::error::Error;
use std::io::{self, IsTerminal as _, Read as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use clap::{CommandFactory as _, Parser, ValueEnum};
use ringkeeper_tools::admin_server::Connector;
use ringkeeper_tools::path::pattern_note;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use rustls::ClientConfig;
use serde_json::Value;

use self::activity::Activity;
use crate::admin::GlobalOptions;
use crate::admin::discovery::{self, Endpoint};
use crate::client::{Address, path};
use crate::failure::Failure;
use crate::journal::events;
use crate::output::{self, Output};
use crate::screen::{Follow, Screen};

/// The command.
pub const NAME: &str = "top";
/// How long an AdminServer may be silent.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Levels of a path that a server counts separately.
const DEPTH_MAX: u8 = 4;
/// Lines of a terminal that does not report its height.
const HEIGHT_DEFAULT: usize = 24;
/// Escape sequences that switch to the terminal's second screen, without a cursor, and back.
const OTHER_SCREEN: &str = "\x1b[?1049h\x1b[?25l";
const FIRST_SCREEN: &str = "\x1b[?25h\x1b[?1049l";
const CLEAR: &str = "\x1b[H\x1b[J";
/// Keys that end the view: `q` and Ctrl-C.
const END: u8 = b'q';
const INTERRUPT: u8 = 3;

/// Shows reads and writes by path, session and address, live, and the writes that fail. The writes are those of the
/// whole ensemble. The reads, failed writes and addresses are only those of the servers that are asked.
#[derive(Parser, Clone, Debug)]
#[command(name = NAME, disable_help_flag = true)]
struct TopOptions {
    /// AdminServers, separated by commas [default: those of all members, or http://HOST:8080 of each server in -server]
    #[arg(short, long, value_name = "URL", value_delimiter = ',')]
    admin: Vec<String>,
    /// Those of `admin`, or else the ones that were found.
    #[arg(skip)]
    endpoints: Vec<Endpoint>,
    /// The servers that have closed the connection instead of naming their AdminServers, with the possible causes.
    #[arg(skip)]
    refusals: Vec<String>,
    #[arg(skip)]
    chroot: Option<String>,
    /// Only this znode and those below it
    #[arg(short, long, value_name = "PATH", default_value = "/", value_parser = events::path)]
    path: String,
    /// Levels below PATH that have their own lines
    #[arg(short, long, value_name = "LEVELS", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=i64::from(DEPTH_MAX)))]
    depth: u8,
    /// The metric to sort by
    #[arg(short, long, value_enum, default_value_t = Column::Writes)]
    sort: Column,
    /// Show the rates of the last N seconds, every N seconds
    #[arg(short = 'n', long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=3600))]
    seconds: u16,
    /// Print once, and exit
    #[arg(long)]
    once: bool,
    /// A file with USER:PASSWORD, for znodes that not everybody may read
    #[arg(long, value_name = "FILE")]
    login_file: Option<PathBuf>,
}

/// The metric to sort by.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Column {
    /// Writes per second
    Writes,
    /// Reads per second
    Reads,
    /// Bytes per second, written and read
    Bytes,
}

impl Column {
    fn name(self) -> &'static str {
        match self {
            Column::Writes => "writes",
            Column::Reads => "reads",
            Column::Bytes => "bytes",
        }
    }
}

pub fn definition() -> clap::Command {
    TopOptions::command()
}

/// Executes the command. `words` begins with `top`.
pub fn top(
    out: &mut Output,
    screen: &Arc<Screen>,
    global: &GlobalOptions,
    tls: Option<&Arc<ClientConfig>>,
    words: &[String],
) -> Result<(), Failure> {
    let mut options =
        TopOptions::try_parse_from(words).map_err(|error| Failure::malformed(error.to_string().trim_end()))?;
    options.endpoints = options.admin.iter().map(|url| Endpoint::new(url)).collect();
    let Address { servers, chroot } = Address::parse(&global.server).map_err(Failure::malformed)?;
    options.chroot = chroot;
    if options.admin.is_empty() {
        match discovery::named(&servers, tls) {
            Ok(named) => options.endpoints = named,
            Err(refusals) => options.refusals = refusals,
        }
        if options.endpoints.is_empty() {
            options.endpoints = discovery::guessed(&servers);
        }
    }
    let connector = Connector::new(
        options.login_file.as_ref().or(global.login_file.as_ref()).map(PathBuf::as_path),
        global.authorities.as_deref(),
        global.certificate.as_deref(),
        READ_TIMEOUT,
    );
    let connector = connector.map_err(|error| Failure::malformed(error.to_string()))?;
    if options.once {
        let activity = query_all(&connector, &options)?;
        out.line(view::text(&activity, options.sort, None).trim_end());
        if let Value::Object(fields) = activity.json(options.sort) {
            for (name, value) in fields {
                out.put(&name, value);
            }
        }
        return Ok(());
    }
    let (sender, inputs) = mpsc::channel();
    let events = screen.follow("/");
    let interrupts = sender.clone();
    let shown = in_background("interrupts", move || {
        if events.iter().any(|event| matches!(event, Follow::Interrupt)) {
            // The command may have just ended.
            let _ = interrupts.send(Input::Key(INTERRUPT));
        }
    });
    let shown = shown.and_then(|()| {
        if !out.is_json() {
            return live(connector, options, sender, &inputs);
        }
        out.begin_stream();
        refresh(connector, options, sender, &inputs, |activity, options| {
            out.stream(&activity?.json(options.sort));
            out.check()
        })
    });
    screen.unfollow();
    shown
}

fn in_background(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    let started = thread::Builder::new().name(name.to_owned()).spawn(work);
    started.map(drop).map_err(|error| Failure::malformed(format!("cannot start a thread: {error}")))
}

/// What a view that is refreshed waits for.
enum Input {
    Key(u8),
    Response(Box<Result<Activity, Failure>>),
}

/// Queries all servers, and joins their responses. Fails if no server answers.
fn query_all(connector: &Connector, options: &TopOptions) -> Result<Activity, Failure> {
    let TopOptions { depth, seconds, sort, .. } = options;
    let chroot = options.chroot.as_deref();
    let top = path::to_server(chroot, &options.path);
    let query = form_urlencoded::Serializer::new(String::new())
        .append_pair("path", &top)
        .append_pair("depth", &depth.to_string())
        .append_pair("seconds", &seconds.to_string())
        .append_pair("sort", sort.name())
        .finish();
    let query = query.as_str();
    let mut all: Option<Activity> = None;
    let mut missing = Vec::new();
    // All at once, because some may not answer.
    thread::scope(|scope| {
        let job = |server| move || query_one(connector, server, query).map_err(|error| format!("{server}: {error}"));
        let threads: Vec<_> = options.endpoints.iter().map(|server| scope.spawn(job(server))).collect();
        for thread in threads {
            match (thread.join().expect("it does not panic"), &mut all) {
                (Ok(one), Some(all)) => all.merge(one),
                (Ok(one), None) => all = Some(one),
                (Err(error), _) => missing.push(error),
            }
        }
    });
    let note = pattern_note(&options.path);
    let Some(all) = all else {
        return Err(Failure::malformed([&options.refusals[..], &missing, note.as_slice()].concat().join("\n")));
    };
    let is_too_deep = top.matches('/').count() > DEPTH_MAX.into();
    let has_match = !all.paths.is_empty() || !all.failures.is_empty();
    let pattern_note = if has_match { None } else { note };
    Ok(Activity { missing, is_too_deep, pattern_note, ..all.below(chroot) })
}

fn query_one(connector: &Connector, server: &Endpoint, query: &str) -> Result<Activity, Box<dyn Error>> {
    let reply = server.get(connector, &format!("activity?{query}")).map_err(|error| {
        format!("{error}. Is its AdminServer off, or only on its loopback? --admin names another address")
    })?;
    match (reply.status, reply.body["error"].as_str()) {
        (200, None) if reply.body["paths"].is_array() => Ok(Activity::read(&reply.body)),
        (200, Some(error)) if error.starts_with("Unknown command") => {
            Err("this server does not count who writes".into())
        }
        (403, Some(error)) => Err(format!("{error}. If the server needs a login, add --login-file FILE").into()),
        (401 | 403, _) => Err("the server needs a login: add --login-file FILE".into()),
        (_, Some(error)) => Err(error.into()),
        (status, None) => Err(format!("unexpected answer with status {status}").into()),
    }
}

/// Shows new metrics again and again, until the user ends the command. Another thread queries the servers, so that keys
/// work meanwhile.
fn refresh(
    connector: Connector,
    mut options: TopOptions,
    sender: mpsc::Sender<Input>,
    inputs: &mpsc::Receiver<Input>,
    mut show: impl FnMut(Result<Activity, Failure>, &TopOptions) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (requests, queued) = mpsc::channel::<TopOptions>();
    in_background("questions", move || {
        while let Ok(options) = queued.recv() {
            let newest = queued.try_iter().last().unwrap_or(options);
            if sender.send(Input::Response(Box::new(query_all(&connector, &newest)))).is_err() {
                break;
            }
        }
    })?;
    loop {
        requests.send(options.clone()).expect("the thread ends later");
        let mut wait = Duration::MAX;
        let input = loop {
            match inputs.recv_timeout(wait) {
                Ok(Input::Response(activity)) => show(*activity, &options)?,
                Ok(Input::Key(key)) => break Some(key),
                Err(_) => break None,
            }
            wait = Duration::from_secs(options.seconds.into());
        };
        match input {
            Some(b'w') => options.sort = Column::Writes,
            Some(b'r') => options.sort = Column::Reads,
            Some(b'b') => options.sort = Column::Bytes,
            Some(b'+') => options.depth = (options.depth + 1).min(DEPTH_MAX),
            Some(b'-') => options.depth = (options.depth - 1).max(1),
            Some(END | INTERRUPT) => return Ok(()),
            _ => {}
        }
    }
}

/// Refreshes the whole screen, and obeys keys.
fn live(
    connector: Connector,
    options: TopOptions,
    sender: mpsc::Sender<Input>,
    inputs: &mpsc::Receiver<Input>,
) -> Result<(), Failure> {
    if !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        return Err(Failure::malformed("this needs a terminal: add --once, or --json"));
    }
    let canvas = Canvas::begin();
    let _canvas = canvas.map_err(|error| Failure::malformed(format!("the terminal cannot be used: {error}")))?;
    let keys = sender.clone();
    in_background("keys", move || read_keys(&keys))?;
    refresh(connector, options, sender, inputs, |activity, options| {
        let height = tcgetwinsize(io::stdout()).map_or(HEIGHT_DEFAULT, |size| size.ws_row.into());
        let text = match activity {
            Ok(activity) => view::text(&activity, options.sort, Some(height)),
            // The server may answer again later.
            Err(failure) => failure.text + "\n",
        };
        output::print(&format!("{CLEAR}{text}"));
        Ok(())
    })
}

/// Reads keys up to one that ends the view, so that the next key is the shell's.
fn read_keys(inputs: &mpsc::Sender<Input>) {
    for key in io::stdin().lock().bytes().map_while(Result::ok) {
        if inputs.send(Input::Key(key)).is_err() || matches!(key, END | INTERRUPT) {
            return;
        }
    }
    // The terminal is closed. The view may have ended too.
    let _ = inputs.send(Input::Key(END));
}

/// The terminal's other screen. Each key comes at once, also Ctrl-C. Dropping it restores the terminal.
struct Canvas(Termios);

impl Canvas {
    fn begin() -> io::Result<Canvas> {
        let before = tcgetattr(io::stdin())?;
        let mut at_once = before.clone();
        at_once.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG);
        tcsetattr(io::stdin(), OptionalActions::Now, &at_once)?;
        output::print(OTHER_SCREEN);
        Ok(Canvas(before))
    }
}

impl Drop for Canvas {
    fn drop(&mut self) {
        output::print(FIRST_SCREEN);
        // An error means that the terminal is closed.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

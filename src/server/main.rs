//! The `ringkeeper` command: reads its arguments and the configuration, runs the server, and returns an exit code.

mod barrier;
mod ring;

use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use ringkeeper::admin::http;
use ringkeeper::config::env_files::Variables;
use ringkeeper::config::variable_names::LIBRARY_VARIABLES;
use ringkeeper::config::{Config, Environment, TraceFormat};
use ringkeeper::process::apache_layout::ApacheLayout;
use ringkeeper::process::log_output::LogOutput;
use ringkeeper::process::{log_filter, memory, panics, thread_dump};
use ringkeeper::server::cli::{self, Cli, Console, Outcome};
use ringkeeper::server::run::{self, StopReason};
use ringkeeper::telemetry::audit_log;
use ringkeeper::telemetry::journal::log_tap::LogTap;
use ringkeeper_common::arguments;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;
use tracing::Metadata;
use tracing_subscriber::filter::{FilterFn, LevelFilter};
use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

/// Trees consist of many small allocations, and another shard than the allocating one may free a reply.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Options of jemalloc: it asks for huge pages, which `process::memory` allows or forbids. And it trims the cache of a
/// thread after each MiB of allocations, not after 64 KiB, which a few flushes allocate.
#[cfg(feature = "jemalloc")]
#[allow(unsafe_code)]
// SAFETY: jemalloc defines this name weakly, as a pointer to a C string, and a reference to an array is such a pointer.
#[unsafe(export_name = "_rjem_malloc_conf")]
static ALLOCATOR_OPTIONS: &[u8; 40] = b"thp:always,tcache_gc_incr_bytes:1048576\0";

/// Signals within this time count as one: `timeout` sends its signal twice, and both the shell and the kernel may
/// report a closed terminal.
const ONE_SIGNAL: Duration = Duration::from_secs(1);

fn main() -> ExitCode {
    match start(&arguments::parse(|word| arguments::tip_for_path(word, "ringkeeper start-foreground"))) {
        Ok(code) => code.into(),
        // As in `ringkeeper check-config | head`.
        Err(error)
            if error.downcast_ref::<std::io::Error>().is_some_and(|it| it.kind() == std::io::ErrorKind::BrokenPipe) =>
        {
            1.into()
        }
        Err(error) => {
            // stderr may be closed, as in `ringkeeper version 2>&1 | true`.
            let _ = writeln!(std::io::stderr(), "{error}");
            1.into()
        }
    }
}

fn start(cli: &Cli) -> Result<u8, Box<dyn std::error::Error>> {
    let inherited = Environment::of_this_process()?;
    let environment = match cli.locate(&inherited) {
        Ok((path, environment)) => {
            export_for_libraries(&Variables::read(&path, &environment), &environment);
            environment
        }
        Err(_) => inherited.clone(),
    };
    let mut out = std::io::stdout();
    let mut err = std::io::stderr();
    let mut console = Console { is_terminal: std::io::IsTerminal::is_terminal(&out), out: &mut out, err: &mut err };
    let path = match cli::run(cli, &inherited, &mut console)? {
        Outcome::Exit(code) => return Ok(code),
        Outcome::Serve(path) => path,
        Outcome::List(path, arguments) => {
            let typed = std::env::args_os().next().unwrap_or_else(|| environment.program.clone().into());
            // `exec` returns only on an error, such as a replaced program file. The server then runs under this
            // process's name.
            let _ = cli::server_command(&environment.program, &environment).arg0(typed).args(arguments).exec();
            path
        }
    };
    // Loading may wait for DNS, and a request for a thread dump must not end that.
    let signals = Signals::new([SIGQUIT])?;
    let loaded = match Config::load(&path, &environment) {
        Ok(loaded) => loaded,
        Err(error) => {
            let audit_file = Config::audit_file_of_refused(&path, &environment);
            if let Some(file) = &audit_file {
                audit_log::log_failed_start(file);
            }
            cli::config_failure(&error, &mut console)?;
            return Ok(error.exit_code_of_server());
        }
    };
    loaded.config.set_kerberos_environment();
    let levels = log_filter::parse(&loaded.config.trace_filter)?;
    // Before another thread gets a huge page. A ring's buffer in it would count as 2 MiB of locked memory.
    memory::choose_page_size()?;
    let log = LogOutput::start(std::io::stdout())?;
    let tap = LogTap::default();
    install_subscriber(&loaded.config, levels, &log, &tap);
    panics::abort_on_panic(Arc::clone(&log), http::THREAD);
    tracing::info!("Reading configuration from: {}", path.display());
    for warning in &loaded.warnings {
        tracing::warn!("{warning}");
    }
    let ended = serve(&loaded.config, signals, &log);
    tap.flush();
    log.flush();
    ended
}

/// Sends the log lines that pass `levels` to `log`, in the configured format, and those from INFO on to `tap`.
fn install_subscriber(
    config: &Config,
    levels: FilterFn<impl Fn(&Metadata<'_>) -> bool + Send + Sync + 'static>,
    log: &Arc<LogOutput>,
    tap: &LogTap,
) {
    let output = tracing_subscriber::fmt::layer()
        .with_target(false)
        .with_writer(Arc::clone(log))
        .with_ansi(std::io::IsTerminal::is_terminal(&std::io::stdout()));
    let subscriber = tracing_subscriber::registry().with(tap.clone().with_filter(LevelFilter::INFO));
    match config.trace_format {
        TraceFormat::Text => subscriber.with(output.with_filter(levels)).init(),
        TraceFormat::Apache => {
            let layout = ApacheLayout { my_id: config.ensemble.as_ref().map(|ensemble| ensemble.my_id) };
            subscriber.with(output.with_ansi(false).event_format(layout).with_filter(levels)).init();
        }
        TraceFormat::Json => subscriber.with(output.json().with_filter(levels)).init(),
    }
}

/// Applies the changes that environment files make to the variables of libraries.
#[allow(unsafe_code)]
fn export_for_libraries(variables: &Variables, environment: &Environment) {
    for name in LIBRARY_VARIABLES {
        match variables.get(name) {
            value if value.as_deref() == environment.get(name) => {}
            // SAFETY: the program has started no thread yet, and those of the allocator do not read the environment.
            Some(value) => unsafe { std::env::set_var(name, value) },
            // SAFETY: as above.
            None => unsafe { std::env::remove_var(name) },
        }
    }
}

/// Runs the server to its end, and returns the exit code.
fn serve(config: &Config, mut signals: Signals, log: &Arc<LogOutput>) -> Result<u8, Box<dyn std::error::Error>> {
    if config.spin_before_park.is_none_or(|spin| spin == Duration::ZERO) {
        ring::leave_uninterrupted();
    }
    let (stopper, stop) = mpsc::channel();
    signals.add_signal(SIGTERM)?;
    signals.add_signal(SIGINT)?;
    if !ringkeeper_common::signals::is_ignored(SIGHUP) {
        signals.add_signal(SIGHUP)?;
    }
    let serving = Arc::new(AtomicBool::new(false));
    let on_signal = stopper.clone();
    let serves = Arc::clone(&serving);
    let log = Arc::clone(log);
    std::thread::Builder::new().name("signals".into()).spawn(move || {
        let mut counted: Option<Instant> = None;
        for signal in signals.forever() {
            if signal == SIGQUIT {
                thread_dump::log();
                continue;
            }
            if counted.is_some_and(|counted| counted.elapsed() < ONE_SIGNAL) {
                continue;
            }
            counted = Some(Instant::now());
            // The server still waits for a port or reads its log, so there is nothing to clean up.
            if !serves.load(Ordering::Acquire) {
                tracing::info!("Asked to stop during the start");
                tracing::info!("Exiting normally");
                log.flush();
                std::process::exit(0);
            }
            drop(on_signal.send(StopReason::Signal(signal)));
        }
    })?;
    match run::run(config, &stop, &stopper, &serving) {
        Ok(()) => {
            tracing::info!("Exiting normally");
            Ok(0)
        }
        Err(error) => {
            tracing::error!("{error}");
            tracing::error!("Exiting with code {}", error.exit_code());
            Ok(error.exit_code())
        }
    }
}

//! The options that a load and a replay have in common.

use std::path::PathBuf;

use clap::Args;
use ringkeeper_tools::address::{self, Address};
use ringkeeper_tools::path;
use ringkeeper_tools::secured::settings::{Access, Settings};

use crate::thresholds::Thresholds;

/// The servers, and the place of the znodes.
#[derive(Args, Clone, Debug)]
pub struct Target {
    /// The servers, as a connection string. The default port is 2181, and all paths are below the chroot. Connections
    /// are spread over the servers; a load reopens a lost one at the next server.
    #[arg(long, value_name = "HOST:PORT,..[/CHROOT]", value_delimiter = ',', default_value = "127.0.0.1:2181")]
    pub servers: Vec<String>,
    /// Use TLS, and trust servers with certificates from this CA.
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Use TLS with this client certificate. Its key is in the same file, or in NAME.key for NAME.crt.
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Log in with the USER:PASSWORD in this file: by SASL, or else as a digest user.
    #[arg(long, value_name = "FILE")]
    pub login_file: Option<PathBuf>,
    /// A Java properties file for clients, which can enable TLS and SASL. CLIENT_JVMFLAGS can do that too.
    #[arg(long, value_name = "FILE")]
    pub client_configuration: Option<PathBuf>,
    /// The settings from these files.
    #[arg(skip)]
    pub access: Access,
    /// The znode below which the program creates its own.
    #[arg(long, value_name = "PATH", default_value = "/ringkeeper-latency", value_parser = prefix)]
    pub prefix: String,
    /// The session timeout. If no server opens a session within this time at the start, the program fails.
    #[arg(long, value_name = "MS", default_value_t = 30_000)]
    pub session_timeout: u32,
    /// Keep the znodes at the end.
    #[arg(long)]
    pub keep: bool,
    /// The process of a server on this machine, whose CPU time the table shows. For several processes, separated by
    /// commas, it shows the sum.
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    pub server_pid: Vec<u32>,
}

/// The outputs of a benchmark.
#[derive(Args, Clone, Debug)]
pub struct Reporting {
    /// Run the benchmark this many times, and report the median and the spread. Thresholds apply to the median, but a
    /// limit on max applies to every run.
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with_all = ["keep", "hgrm", "timeseries"], value_parser = clap::value_parser!(u32).range(1..=100))]
    pub repeat: u32,
    /// Write the results to a file for `plot` and other programs.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write the distribution of all latencies in HdrHistogram's text form, in microseconds.
    #[arg(long, value_name = "FILE")]
    pub hgrm: Option<PathBuf>,
    /// Write completions and latencies over time as CSV, in microseconds. A line covers 20 ms, or more if the
    /// benchmark takes more than 30 s.
    #[arg(long, value_name = "FILE")]
    pub timeseries: Option<PathBuf>,
    /// Print each latency with its unit, as at a terminal. Otherwise the table has plain microseconds.
    #[arg(long)]
    pub human: bool,
    #[command(flatten)]
    pub thresholds: Thresholds,
}

impl Target {
    pub fn address(&self) -> Result<Address, String> {
        let text = self.servers.join(",");
        Address::parse(&text).map_err(|why| format!("--servers {text}: {why}"))
    }

    /// A path of the user, such as `--prefix`, as the server knows it.
    pub fn server_path(&self, path: &str) -> Result<String, String> {
        Ok(path::to_server(self.address()?.chroot.as_deref(), path))
    }

    /// A path of the server as it is printed: without the chroot.
    pub fn client_path(&self, path: &str) -> String {
        let chroot = self.address().ok().and_then(|address| address.chroot);
        path::to_client(chroot.as_deref(), path)
    }

    /// Reads the files and variables with the settings for connecting.
    pub fn read_access(&mut self) -> Result<(), String> {
        let mut settings = Settings::read(self.client_configuration.as_deref(), |_, _| Ok(()))?;
        settings.take_files(self.ca.as_deref(), self.cert.as_deref(), self.login_file.as_deref());
        self.access = settings.access()?;
        Ok(())
    }

    /// Whether connections have a certificate or a login.
    pub fn has_identity(&self) -> bool {
        let has_certificate = self.access.tls.as_ref().is_some_and(|tls| tls.client_auth_cert_resolver.has_certs());
        has_certificate || self.access.login.is_some()
    }
}

impl Reporting {
    /// Checks the directories of the files, because a failure after the benchmark would lose the results.
    pub fn check(&self) -> Result<(), String> {
        for file in [&self.json, &self.hgrm, &self.timeseries].into_iter().flatten() {
            let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty());
            if let Some(dir) = dir.filter(|dir| !dir.is_dir()) {
                return Err(format!("{}: there is no directory {}", file.display(), dir.display()));
            }
        }
        Ok(())
    }
}

/// `host:port`, as the user can type it.
pub fn server_name(server: &address::Server) -> String {
    let address::Server { host, port } = server;
    if host.contains(':') { format!("[{host}]:{port}") } else { server.to_string() }
}

pub fn prefix(text: &str) -> Result<String, String> {
    let components = text.strip_prefix('/').map(|rest| rest.split('/'));
    if components.is_some_and(|mut names| names.all(|name| !matches!(name, "" | "." | ".."))) {
        Ok(text.to_owned())
    } else {
        Err("expected a znode path other than /, such as /bench".to_owned())
    }
}

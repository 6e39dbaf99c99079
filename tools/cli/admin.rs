//! Sends a command to the AdminServers of all members. This needs no session, so it also works without a quorum.

pub mod discovery;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use jiff::Timestamp;
use ringkeeper_tools::admin_server::Connector;
use rustls::ClientConfig;
use serde_json::Value;

use self::discovery::Endpoint;
use crate::client::Address;
use crate::failure::Failure;
use crate::parallel::in_parallel;

/// How long an AdminServer may be silent.
const READ_TIMEOUT: Duration = Duration::from_secs(15);

/// Options of the program, which come before the command.
#[derive(Clone, Default)]
pub struct GlobalOptions {
    /// `-server`.
    pub server: String,
    /// `--ca`.
    pub authorities: Option<PathBuf>,
    /// `--cert`.
    pub certificate: Option<PathBuf>,
    /// `--login-file` before the command.
    pub login_file: Option<PathBuf>,
}

impl GlobalOptions {
    /// The chroot in `-server`.
    pub fn chroot(&self) -> Result<Option<String>, Failure> {
        Ok(Address::parse(&self.server).map_err(Failure::invalid)?.chroot)
    }
}

#[derive(Args, Clone, Debug)]
pub struct AdminOptions {
    /// AdminServers, separated by commas [default: those that the servers name, or else http://HOST:8080]
    #[arg(short, long, value_name = "URL", value_delimiter = ',')]
    pub admin: Vec<String>,
    /// A file with USER:PASSWORD, for the paths that ACLs hide, or if the servers demand a login
    #[arg(long, value_name = "FILE")]
    login_file: Option<PathBuf>,
}

/// The AdminServers of an ensemble.
pub struct Members {
    pub connector: Connector,
    /// Those that are queried first. Their responses name the others.
    pub known: Vec<Endpoint>,
    /// Whether no server has named them, so that they are at the usual port.
    are_guessed: bool,
    /// The servers that have closed the connection instead of naming them, each with the possible causes.
    refusals: Vec<String>,
}

#[derive(Default)]
pub struct Responses {
    /// One of each server.
    pub responses: Vec<Response>,
    /// For each server without a response, the reason.
    pub missing: Vec<String>,
    /// Members on other machines without a response, each with the reason, while this machine's has answered only
    /// on loopback. With `admin.serverAddress=127.0.0.1` that is no fault.
    pub out_of_reach: Vec<String>,
}

pub struct Response {
    pub from: Endpoint,
    pub body: Value,
    /// How far the server's clock is ahead of this machine's at least. 0 if the response has no time.
    pub clock_ahead_ms: i64,
}

impl Members {
    pub fn find(
        options: &AdminOptions,
        global: &GlobalOptions,
        tls: Option<&Arc<ClientConfig>>,
    ) -> Result<Members, Failure> {
        let mut known: Vec<Endpoint> = options.admin.iter().map(|url| Endpoint::new(url)).collect();
        let mut are_guessed = false;
        let mut refusals = Vec::new();
        if known.is_empty() {
            let servers = Address::parse(&global.server).map_err(Failure::invalid)?.servers;
            known = discovery::named(&servers, tls).unwrap_or_else(|closed| {
                are_guessed = true;
                refusals = closed;
                discovery::guessed(&servers)
            });
        }
        known.sort();
        known.dedup();
        let login_file = options.login_file.as_ref().or(global.login_file.as_ref()).map(PathBuf::as_path);
        let connector =
            Connector::new(login_file, global.authorities.as_deref(), global.certificate.as_deref(), READ_TIMEOUT);
        Ok(Members {
            connector: connector.map_err(|error| Failure::invalid(error.to_string()))?,
            known,
            are_guessed,
            refusals,
        })
    }

    /// The error if no server has answered. `otherwise` names a way without an AdminServer.
    pub fn failure(&self, missing: &[String], otherwise: &str) -> Failure {
        if self.known.is_empty() {
            return Failure::malformed(format!("The AdminServer is off: set admin.enableServer=true. {otherwise}"));
        }
        let hint = match self.are_guessed {
            true => "No server names its AdminServer, so this is the usual port",
            false => "With admin.serverAddress=127.0.0.1, run this on the machine of a server",
        };
        Failure::malformed([&self.refusals[..], missing].concat().join("\n"))
            .with(format!("{hint}. --admin names another address. {otherwise}"))
    }

    /// Sends a command to the known servers, and then to the other members that these name.
    pub fn query(&self, command: &str) -> Responses {
        let mut all = Responses::default();
        let mut failed = Vec::new();
        for (known, response) in self.known.iter().zip(in_parallel(&self.known, |known| self.query_one(known, command)))
        {
            match response {
                Ok(Response { body, .. }) if all.has(&body["server"]) && !body["server"].is_null() => {}
                Ok(response) => all.responses.push(response),
                Err(why) => failed.push((known, why)),
            }
        }
        let named = all.responses.iter().flat_map(|response| response.body["members"].as_array().into_iter().flatten());
        let mut others: Vec<(Value, Endpoint)> = Vec::new();
        for member in named.filter(|member| !all.has(&member["id"])) {
            if others.iter().all(|(id, _)| *id != member["id"]) {
                others.push((member["id"].clone(), Endpoint::of_member(member["url"].as_str().unwrap_or_default())));
            }
        }
        let query = |(_, other): &(Value, Endpoint)| match failed.iter().find(|(known, _)| *known == other) {
            Some((_, why)) => Err(why.clone()),
            None => self.query_one(other, command),
        };
        let unnamed: Vec<_> =
            failed.iter().filter(|(known, _)| others.iter().all(|(_, other)| other != *known)).collect();
        let mut unknown = Vec::new();
        for ((id, other), response) in others.iter().zip(in_parallel(&others, query)) {
            match response {
                Ok(response) if response.body["server"] == *id => all.responses.push(response),
                Ok(_) => unknown.push(format!("Server {id}: its AdminServer is unknown. --admin names it")),
                Err(why) => all.add_failure(other, format!("Server {id} at {other}: {why}"), &why),
            }
        }
        // Otherwise they are among the known ones that do not answer.
        if unknown.len() > unnamed.len() {
            all.missing.append(&mut unknown);
        }
        for (known, why) in &unnamed {
            all.add_failure(known, format!("{known}: {why}"), why);
        }
        all
    }

    pub fn query_one(&self, server: &Endpoint, command: &str) -> Result<Response, QueryError> {
        let sent = Timestamp::now().as_millisecond();
        let reply = server.get(&self.connector, command).map_err(|error| QueryError::Unreachable(error.to_string()))?;
        let received = Timestamp::now().as_millisecond().max(sent);
        Err(QueryError::Refused(match (reply.status, reply.body["error"].as_str()) {
            (200, None) => {
                let time = reply.body["time"].as_i64().unwrap_or(sent);
                let clock_ahead_ms = time.saturating_sub(time.clamp(sent, received));
                return Ok(Response { from: server.clone(), body: reply.body, clock_ahead_ms });
            }
            (200, Some(error)) if error.starts_with("Unknown command") => {
                "it keeps no journal, like Apache's servers".to_owned()
            }
            (401 | 403, error) => {
                let advice =
                    if self.connector.login.is_some() { "check the login file" } else { "add --login-file FILE" };
                format!("{}: {advice}", error.unwrap_or("it needs a login").trim_end_matches('.'))
            }
            (_, Some(error)) => error.to_owned(),
            (status, None) => format!("unexpected answer with status {status}"),
        }))
    }
}

/// Why a server has not answered a command.
#[derive(Clone)]
pub enum QueryError {
    Unreachable(String),
    Refused(String),
}

impl fmt::Display for QueryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (QueryError::Unreachable(why) | QueryError::Refused(why)) = self;
        f.write_str(why)
    }
}

impl Responses {
    pub fn has(&self, id: &Value) -> bool {
        self.responses.iter().any(|response| response.body["server"] == *id)
    }

    /// The reasons for all servers without a response.
    pub fn all_missing(&self) -> Vec<String> {
        let hint = "With admin.serverAddress=127.0.0.1, only its own machine can ask it";
        let out_of_reach = self.out_of_reach.iter().map(|why| format!("{why}. {hint}"));
        self.missing.iter().cloned().chain(out_of_reach).collect()
    }

    fn add_failure(&mut self, server: &Endpoint, text: String, why: &QueryError) {
        let is_expected = matches!(why, QueryError::Unreachable(_))
            && self.responses.iter().any(|response| response.from.is_fallback())
            && !server.is_on_this_machine();
        if is_expected { self.out_of_reach.push(text) } else { self.missing.push(text) }
    }
}

pub fn parse<T: clap::Parser>(words: &[String]) -> Result<T, Failure> {
    T::try_parse_from(words).map_err(|error| Failure::invalid(error.to_string().trim_end()))
}

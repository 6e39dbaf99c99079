//! The configuration of the ensemble: `config` and `reconfig`.

use std::fs::File;

use ringkeeper_common::properties;
use ringkeeper_tools::text;

use super::{Command, Context};
use crate::failure::Failure;
use crate::flags::{ParsedArgs, switch, valued};

pub const COMMANDS: &[Command] = &[
    Command::new(
        "config",
        "[-c] [-w] [-s]",
        &[switch("s", "stats"), switch("w", "watch"), switch("c", "client connection string")],
        0,
        config,
    )
    .with_help("Prints the members of the ensemble.", "config -c"),
    Command::new(
        "reconfig",
        "[-s] [-v version] [[-file path] | [-members serverID=host:port1:port2;port3[,...]*]] | \
         [-add serverId=host:port1:port2;port3[,...]]* [-remove serverId[,...]*]",
        &[
            switch("s", "stats"),
            valued("v", "required current config version"),
            valued("file", "path of config file to parse for membership"),
            valued("members", "comma-separated list of config strings for non-incremental reconfig"),
            valued("add", "comma-separated list of config strings for new servers"),
            valued("remove", "comma-separated list of server IDs to remove"),
        ],
        0,
        reconfig,
    )
    .with_help(
        "Changes the members of the ensemble. The server needs reconfigEnabled=true.",
        "reconfig -add 4=10.0.0.4:2888:3888;2181 -remove 3",
    ),
];

fn config(context: &mut Context<'_>, args: &ParsedArgs) -> Result<(), Failure> {
    let (data, stat) = context.client.config(args.has("w"))?;
    let text = String::from_utf8_lossy(data.as_deref().unwrap_or(b"null")).into_owned();
    let (version, servers) = client_servers(&text);
    if args.has("c") {
        context.out.line(format_args!("{version} {}", servers.join(",")));
    } else {
        context.out.line(&text);
    }
    context.out.put("config", text.lines().collect::<Vec<_>>());
    context.out.put("version", version);
    context.out.put("clientServers", servers);
    context.out.stat(&stat, args.has("s"));
    Ok(())
}

/// The version of a configuration, and the client address of each server, empty if it has none.
fn client_servers(config: &str) -> (String, Vec<String>) {
    let mut version = String::new();
    let mut servers = Vec::new();
    for (key, value) in config.lines().filter_map(|line| line.split_once('=')) {
        if key.trim() == "version" {
            version = value.trim().to_owned();
        } else if key.trim().starts_with("server.") {
            let client = value.split(';').nth(1).unwrap_or_default().trim();
            // A port without a host means all addresses.
            let is_port = !client.is_empty() && !client.contains(':');
            servers.push(if is_port { format!("0.0.0.0:{client}") } else { client.to_owned() });
        }
    }
    (version, servers)
}

fn reconfig(context: &mut Context<'_>, args: &ParsedArgs) -> Result<(), Failure> {
    let is_whole = args.has("file") || args.has("members");
    if !is_whole && !args.has("add") && !args.has("remove") {
        let command = COMMANDS.iter().find(|command| command.name == "reconfig").expect("it is listed above");
        return Err(Failure::malformed(command.usage(context.out.is_apaches())));
    }
    let from_version = args.value("v").map_or(Ok(-1), |text| i64::from_str_radix(text, 16));
    let from_version =
        from_version.map_err(|_| Failure::malformed("-v must be followed by a long (configuration version)"))?;
    if is_whole && (args.has("add") || args.has("remove")) {
        return Err(Failure::malformed(
            "Can't use -file or -members together with -add or -remove (mixing incremental and non-incremental modes \
             is not allowed)",
        ));
    }
    if args.has("file") && args.has("members") {
        return Err(Failure::malformed("Can't use -file and -members together (conflicting non-incremental modes)"));
    }
    let lower = |flag| args.value(flag).map(str::to_lowercase);
    let members = match args.value("file") {
        Some(file) => Some(members_of(file)?),
        None => lower("members").as_deref().map(with_prefix),
    };
    let joining = lower("add");
    let leaving = lower("remove");
    let (config, stat) =
        context.client.reconfigure(joining.as_deref(), leaving.as_deref(), members.as_deref(), from_version)?;
    let text = String::from_utf8_lossy(config.as_deref().unwrap_or_default()).into_owned();
    context.out.line(format_args!("Committed new configuration:\n{text}"));
    context.out.put("config", text.lines().collect::<Vec<_>>());
    context.out.stat(&stat, args.has("s"));
    Ok(())
}

/// The lines of a configuration file that describe the members.
fn members_of(file: &str) -> Result<String, Failure> {
    let bad = |why: String| Failure::malformed(format!("Error processing {file}: {why}"));
    let text = File::open(file).and_then(text::read_bytes).map_err(|error| bad(error.to_string()))?;
    let properties = properties::parse(&text).map_err(|error| bad(format!("line {}: {}", error.line, error.what)))?;
    let is_member = |key: &str| ["server.", "group.", "weight."].iter().any(|prefix| key.starts_with(prefix));
    let lines: Vec<String> = properties
        .entries
        .iter()
        .filter(|property| is_member(&property.key))
        .map(|property| format!("{}={}", property.key, property.value))
        .collect();
    if lines.is_empty() {
        return Err(bad("there is no line server.N=… in it".to_owned()));
    }
    Ok(lines.join("\n"))
}

/// The members in the server's form. It requires `server.` before each number, which the usage of Apache's shell leaves
/// out.
fn with_prefix(members: &str) -> String {
    let line = |member: &str| {
        let member = member.trim();
        if member.starts_with(|first: char| first.is_ascii_digit()) {
            format!("server.{member}")
        } else {
            member.into()
        }
    };
    members.split(',').map(line).collect::<Vec<String>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_addresses_of_a_configuration() {
        let config =
            "server.1=10.0.0.1:2888:3888:participant;0.0.0.0:2181\nserver.2=b:1:2;2182\nserver.3=c:1:2\nversion=100";
        let (version, servers) = client_servers(config);
        assert_eq!(
            (version.as_str(), &servers[..]),
            ("100", &["0.0.0.0:2181", "0.0.0.0:2182", ""].map(str::to_owned)[..])
        );
        assert_eq!(client_servers(""), (String::new(), vec![]));
    }

    #[test]
    fn members_may_lack_the_prefix_as_in_the_usage() {
        let members = "server.1=a:1:2;3,server.2=b:1:2;3,weight.1=2";
        assert_eq!(with_prefix("1=a:1:2;3, 2=b:1:2;3,weight.1=2"), members);
        assert_eq!(with_prefix(members), members);
    }
}

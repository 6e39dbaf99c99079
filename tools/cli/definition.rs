//! The program as clap would define it, for completions and the manual page. Its arguments follow Apache's rules, which
//! clap cannot parse.

use clap::{Arg, ArgAction, Command, ValueHint};
use ringkeeper_common::generate;

use crate::flags::Flag;
use crate::{commands, options, shell};

/// The options before the command: name, value and description.
const OPTIONS: [(&str, &str, &str); 8] = [
    (
        "server",
        "HOST:PORT,...[/CHROOT]",
        "The servers, by default $RINGKEEPER_CLI_SERVER or localhost:2181. Also -server",
    ),
    ("timeout", "MS", "The session timeout. Also -timeout"),
    (
        "waitforconnection",
        "",
        "Connect first, and fail if no server answers within the timeout. Also -waitforconnection",
    ),
    ("client-configuration", "FILE", "A file of Java properties for clients. Also -client-configuration"),
    ("ca", "FILE", "Connect by TLS, and trust this certificate authority"),
    ("cert", "FILE", "The client certificate. Its key is in the same file, or in NAME.key for NAME.crt"),
    ("login-file", "FILE", "Log in with the USER:PASSWORD in this file, by SASL or digest"),
    ("json", "", "Print the result of the command as one JSON object"),
];

pub fn command() -> Command {
    let option = |(name, value, help): (&'static str, &'static str, &'static str)| {
        let option = Arg::new(name).long(name).help(help);
        match value {
            "" => option.action(ArgAction::SetTrue),
            "FILE" => option.value_name(value).value_hint(ValueHint::FilePath),
            _ => option.value_name(value).value_hint(ValueHint::Other),
        }
    };
    Command::new("ringkeeper-cli")
        .version(env!("CARGO_PKG_VERSION"))
        .about(options::ABOUT.trim_end_matches('.'))
        .long_about(format!("{}\n\n{}", options::ABOUT, options::MODES))
        .after_help(options::EXAMPLES)
        .disable_help_subcommand(true)
        .args(OPTIONS.map(option))
        .arg(Arg::new("read-only").short('r').action(ArgAction::SetTrue).help("Accept a server in read-only mode"))
        .arg(generate::option())
        .subcommands(shell::entries().into_iter().map(subcommand))
}

fn subcommand(shell::HelpEntry { name, takes, about, example, .. }: shell::HelpEntry) -> Command {
    let flags = commands::all().find(|command| command.name == name).map(|it| it.own.map_or(it.flags, |own| own.1));
    let flag = |flag: &Flag| {
        // clap has no options of several letters after one dash, and fish would expand `-?`.
        let mut letters = flag.name.chars();
        let short = letters.next().filter(|letter| letter.is_ascii_alphabetic() && letters.next().is_none())?;
        let option = Arg::new(flag.name).short(short).help(flag.about);
        Some(if flag.takes_value { option.value_name("VALUE") } else { option.action(ArgAction::SetTrue) })
    };
    let command = shell::definition(name)
        .unwrap_or_else(|| Command::new(name).args(flags.unwrap_or_default().iter().filter_map(flag)));
    let takes = shell::takes(name).unwrap_or(takes);
    let summary = about.split_once(". ").map_or(about, |(first, _)| first).trim_end_matches('.');
    let command = command.about(summary).long_about(about).after_help(format!("Example:\n  {example}"));
    command.override_usage(format!("ringkeeper-cli {name} {takes}")).disable_help_flag(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::ProgramOptions;

    #[test]
    fn the_program_accepts_each_option_that_is_completed() {
        command().debug_assert();
        for (name, value, _) in OPTIONS {
            let words = [format!("--{name}")].into_iter().chain((!value.is_empty()).then(|| "1".to_owned()));
            assert!(ProgramOptions::parse(words, None).is_ok_and(|options| options.command.is_empty()), "{name}");
        }
    }
}

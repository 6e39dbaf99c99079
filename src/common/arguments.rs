//! Parses the arguments of our programs, and gives a hint if an argument lacks the word that belongs before it.

use std::ffi::OsString;

use clap::Parser;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::generate;

/// Reads the arguments of this process, or ends it. If the first word is no command, `tip` may suggest what to write in
/// its place.
pub fn parse<T: Parser>(tip: impl Fn(&str) -> Option<String>) -> T {
    parse_from(std::env::args_os(), tip)
}

/// Like [`parse`], for arguments that the caller has prepared.
pub fn parse_from<T: Parser>(arguments: impl Iterator<Item = OsString>, tip: impl Fn(&str) -> Option<String>) -> T {
    let definition = || T::command().arg(generate::option());
    generate::run_if_requested(definition);
    let mut command = definition();
    let mut matches = command.try_get_matches_from_mut(arguments).unwrap_or_else(|error| with_tip(error, tip).exit());
    T::from_arg_matches_mut(&mut matches).unwrap_or_else(|error| error.format(&mut command).exit())
}

fn with_tip(mut error: clap::Error, tip: impl Fn(&str) -> Option<String>) -> clap::Error {
    if error.kind() == ErrorKind::InvalidSubcommand
        && let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand)
        && let Some(tip) = tip(word)
    {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// The tip for a word that is the path of a file or directory: the command that most users want for it.
pub fn tip_for_path(word: &str, command: &str) -> Option<String> {
    let is_path = word.contains('/') || std::path::Path::new(word).exists();
    is_path.then(|| format!("a command belongs before the path: {command} {word}"))
}

#[cfg(test)]
mod tests {
    use clap::Subcommand;

    use super::*;

    #[derive(Parser, Debug)]
    struct Program {
        #[command(subcommand)]
        _command: Command,
    }

    #[derive(Subcommand, Debug)]
    enum Command {
        Dump,
    }

    #[test]
    fn a_path_without_a_command_is_understood() {
        let error = |word: &str| {
            let error = Program::try_parse_from(["program", word]).expect_err("it is no command");
            with_tip(error, |word| tip_for_path(word, "program dump")).to_string()
        };
        let text = error("/var/lib/log");
        assert!(text.contains("tip: a command belongs before the path: program dump /var/lib/log"), "{text}");
        let text = error("dmup");
        assert!(text.contains("tip: a similar subcommand exists: 'dump'"), "{text}");
    }
}

//! `--generate`: shell completions and the manual page of a program, from its definition for clap.

use std::ffi::OsString;
use std::io::{self, Write as _};

use clap::{Arg, Command};
use clap_complete::Shell;
use clap_mangen::Man;

const OPTION: &str = "generate";
const MANUAL: &str = "man";

/// The option, for the help text. [`run_if_requested`] executes it.
pub fn option() -> Arg {
    let option = Arg::new(OPTION).long(OPTION).value_name("WHAT").value_parser(["bash", "zsh", "fish", MANUAL]);
    option.exclusive(true).help("Print the completion script for a shell, or the manual page")
}

/// If the first argument of this process is `--generate`, prints what it names and ends the process.
pub fn run_if_requested(definition: impl FnOnce() -> Command) {
    let is_option = |word: OsString| word.to_string_lossy().split('=').next() == Some("--generate");
    if !std::env::args_os().nth(1).is_some_and(is_option) {
        return;
    }
    let matches = Command::new("").arg(option()).get_matches();
    let what = matches.get_one::<String>(OPTION).expect("it is the first argument");
    match generate(definition(), what).and_then(|text| io::stdout().write_all(&text)) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            let _ = writeln!(io::stderr(), "{error}");
            std::process::exit(2)
        }
        _ => std::process::exit(0),
    }
}

fn generate(mut command: Command, what: &str) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    match what.parse::<Shell>() {
        Ok(shell) => {
            let name = command.get_name().to_owned();
            clap_complete::generate(shell, &mut command, &name, &mut text);
            if shell == Shell::Fish {
                text = for_fish(&command, &String::from_utf8_lossy(&text)).into_bytes();
            }
            if shell == Shell::Bash {
                // clap_complete spells a hyphen in the program's name in two ways, so no subcommand would match.
                let wrong = name.replace('-', "__subcmd__");
                let right = name.replace('-', "__");
                text = String::from_utf8_lossy(&text).replace(&wrong, &right).into_bytes();
            }
        }
        Err(_) => manual(command.disable_help_subcommand(true), &mut text)?,
    }
    Ok(text)
}

/// Corrects clap_complete's script, which offers nothing if it cannot parse the words before the cursor. That happens
/// after an option that awaits its value, and after a long option with one dash, which its help names as `Also -NAME`.
fn for_fish(command: &Command, script: &str) -> String {
    let mut corrected = String::new();
    for line in script.lines() {
        if line.trim_start().starts_with("argparse ") {
            corrected += "    set cmd (string replace -r -- '^-(\\w\\w)' '--$1' $cmd)\n";
            corrected += &format!("{line}\n    or {}\n", line.trim_start().replace("$cmd", "$cmd[1..-2]"));
        } else {
            corrected.extend([line, "\n"]);
        }
    }
    for (long, help) in command.get_arguments().filter_map(|arg| arg.get_long().zip(arg.get_help())) {
        if help.to_string().ends_with(&format!("Also -{long}")) {
            corrected = corrected.replace(&format!(" -l {long} "), &format!(" -l {long} -o {long} "));
        }
    }
    corrected
}

/// One page with all commands of the program.
fn manual(mut command: Command, out: &mut Vec<u8>) -> io::Result<()> {
    command.build();
    let page = Man::new(command.clone()).title(command.get_name().to_uppercase()).manual("User Commands");
    let page = page.source(concat!("ringkeeper ", env!("CARGO_PKG_VERSION"))).date("\"\"");
    page.render_title(out)?;
    page.render_name_section(out)?;
    sections(&command, out)?;
    if command.has_subcommands() {
        writeln!(out, ".SH COMMANDS")?;
    }
    for command in command.get_subcommands().filter(|command| !command.is_hide_set()) {
        let is_common = |arg: &Arg| arg.is_global_set() || matches!(arg.get_id().as_str(), "help" | "version");
        let command = command.clone().mut_args(|arg| if is_common(&arg) { arg.hide(true) } else { arg });
        let mut text = Vec::new();
        sections(&command, &mut text)?;
        writeln!(out, ".SS {}", escaped(command.get_name()))?;
        for line in String::from_utf8_lossy(&text).lines() {
            writeln!(out, "{}", if line.starts_with(".SH ") { ".PP" } else { line })?;
        }
        notes(&command, ".PP", out)?;
    }
    notes(&command, ".SH NOTES", out)
}

fn sections(command: &Command, out: &mut Vec<u8>) -> io::Result<()> {
    let page = Man::new(command.clone());
    page.render_synopsis_section(out)?;
    page.render_description_section(out)?;
    if command.get_arguments().any(|arg| !arg.is_hide_set()) { page.render_options_section(out) } else { Ok(()) }
}

/// The text after the options in `--help`. Its indented lines are examples, which must not be joined.
fn notes(command: &Command, heading: &str, out: &mut Vec<u8>) -> io::Result<()> {
    let Some(text) = command.get_after_long_help().or(command.get_after_help()) else { return Ok(()) };
    writeln!(out, "{heading}")?;
    for line in text.to_string().lines().map(escaped) {
        // An example may have an explanation in a second column.
        let columns: Vec<&str> = line.split("   ").map(str::trim).filter(|column| !column.is_empty()).collect();
        match line.chars().take_while(|c| *c == ' ').count() {
            _ if columns.is_empty() => writeln!(out, ".PP")?,
            0 => writeln!(out, "\\&{line}")?,
            indent => {
                for (column, depth) in columns.iter().zip(usize::from(indent > 4)..) {
                    writeln!(out, ".RS {}\n\\&{column}\n.RE", 2 + 4 * depth)?;
                }
            }
        }
    }
    Ok(())
}

fn escaped(text: &str) -> String {
    text.replace('\\', "\\e").replace('-', "\\-").replace('\'', "\\(aq")
}

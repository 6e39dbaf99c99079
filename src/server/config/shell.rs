//! Finds the variables that a bash script sets, without running it. A check must have no side effects, and root checks
//! files of other users.
//!
//! There is no guess. Each value is bash's, or has a [`Gap`] that names the line whose result is unknown. A line that
//! could set any variable, such as `eval`, is [`Unreadable`].
//!
//! ```text
//! JVMFLAGS="-Da=\$1 ${EXTRA:-}"       known
//! JAVA_HOME=$(find-java)              has a gap, like each value that uses it
//! grep -q x y && JMXPORT=1            has a gap, because the assignment may run or not
//! ```
//!
//! It assumes that the script does not abort, and that a command substitution changes no file. It also assumes, with a
//! warning, that a sourced file sets no variable of the server unless it mentions one, and that unknown text within a
//! Java option without effect adds no other option.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use ringkeeper_common::properties;

use super::error::{KeyLocation, Warning};
use super::jvm_options::{LOG_DIR_OPTION, OPTION_VARIABLES, is_read_by_java, never_sets_key};
use super::variable_names::is_ours;
use syntax::{Construct, DEPTH_MAX, Part, Statement, Word, is_name, literal};

mod expansion;
mod mentions;
mod syntax;
#[cfg(test)]
mod tests;

/// Stands for unknown text in a value. No variable can contain it.
pub(super) const GAP: char = '\0';
/// As a whole word, stands for any number of Java options that set no key.
pub(super) const HARMLESS_OPTIONS: &str = "\0\0\0\0\0\0\0\0";

/// A script that runs more statements is unreadable.
const STATEMENTS_MAX: u32 = 100_000;
const DECLARATIONS: [&str; 5] = ["export", "readonly", "declare", "typeset", "local"];
/// Builtins and reserved words that can set any variable, or change the meaning of later lines.
const UNPREDICTABLE: &str = "! alias builtin command compgen coproc enable eval exec fc getopts jobs let mapfile \
    printf read readarray select set shopt time trap unset wait";

#[derive(Clone, Debug, Default)]
pub(super) struct ShellValue {
    pub text: String,
    pub gap: Option<Gap>,
}

#[derive(Clone, Debug)]
pub(super) struct Gap {
    pub place: KeyLocation,
    /// The first variable from which the unknown text was taken.
    pub variable: Option<String>,
}

#[derive(Clone, Debug)]
pub(super) struct ShellVariable {
    /// `None` if it is unset.
    pub value: Option<ShellValue>,
    /// The last value without a gap.
    pub last_known: String,
    /// Its last assignment.
    pub place: KeyLocation,
    /// An error is the line that makes it unknown.
    pub is_exported: Result<bool, KeyLocation>,
    is_read_only: bool,
}

/// A line after which no variable is known.
#[derive(Clone, Debug)]
pub(super) struct Unreadable {
    pub place: KeyLocation,
    pub why: String,
}

/// Whether a command has succeeded, if that is known.
type Success = Option<bool>;

#[derive(Debug, Default)]
pub(super) struct Evaluator {
    pub variables: BTreeMap<String, ShellVariable>,
    pub warnings: Vec<Warning>,
    /// The last line that may change the working directory.
    pub changes_dir: Option<KeyLocation>,
    working_dir: PathBuf,
    functions: BTreeMap<String, (PathBuf, Vec<Statement>)>,
    /// `set -a`
    exports_all: bool,
    /// A command was skipped, so files may differ from those that bash would see.
    has_skipped: bool,
    /// A sourced file was not evaluated, so a variable that seems unset may be set.
    has_unread_file: bool,
    is_in_loop: bool,
    statements: u32,
    frame: CallFrame,
}

/// The file or function that is being evaluated.
#[derive(Debug, Default)]
struct CallFrame {
    file: PathBuf,
    line: u32,
    depth: usize,
    /// The current statement may run any number of times, or never.
    is_conditional: bool,
    may_have_returned: bool,
    has_returned: bool,
}

impl Evaluator {
    pub fn new(working_dir: &Path) -> Evaluator {
        Evaluator { working_dir: working_dir.to_owned(), ..Evaluator::default() }
    }

    /// Adds a variable of the environment.
    pub fn inherit(&mut self, name: &str, value: &str) {
        let last_known = value.to_owned();
        let value = Some(value.into());
        let place = KeyLocation::Variable(name.to_owned());
        self.variables.insert(
            name.to_owned(),
            ShellVariable { value, last_known, place, is_exported: Ok(true), is_read_only: false },
        );
    }

    /// Evaluates `. file`. Like `tools/zkEnv.sh`, it accepts the encodings and line ends of other systems.
    pub fn source(&mut self, file: &Path) -> Result<Success, Unreadable> {
        let bytes = match fs::read(file) {
            Ok(bytes) => bytes,
            Err(cause) => {
                self.warnings
                    .push(Warning::new(KeyLocation::File(file.to_owned()), format!("cannot be read: {cause}")));
                return Ok(Some(false));
            }
        };
        let at = |line| KeyLocation::Line(file.to_owned(), line);
        let text = properties::text(&bytes).trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
        if text != String::from_utf8_lossy(&bytes) {
            let what = "CR line ends or a byte-order mark";
            // zkEnv.sh converts only the files that it sources itself.
            if self.frame.depth > 0 {
                return Err(Unreadable { place: at(1), why: what.to_owned() });
            }
            let line = bytes.split(|byte| *byte == b'\n').position(|line| line.contains(&b'\r')).unwrap_or(0);
            let what = format!("the file has {what}, which ringkeeper ignores, but Apache's scripts do not");
            self.warnings.push(Warning::new(at(line as u32 + 1), what));
        }
        let parsed =
            if text.contains(GAP) { Err((1, "a file with zero bytes")) } else { syntax::parse(&(text + "\n")) };
        let script = parsed.map_err(|(line, why)| Unreadable { place: at(line), why: why.to_owned() })?;
        self.call(file, &script, false)
    }

    fn call(&mut self, file: &Path, body: &[Statement], is_conditional: bool) -> Result<Success, Unreadable> {
        let frame =
            CallFrame { file: file.to_owned(), depth: self.frame.depth, is_conditional, ..CallFrame::default() };
        let outer = std::mem::replace(&mut self.frame, frame);
        let success = self.list(body);
        let inner = std::mem::replace(&mut self.frame, outer);
        let success = success?;
        Ok(if inner.may_have_returned { None } else { success })
    }

    fn list(&mut self, list: &[Statement]) -> Result<Success, Unreadable> {
        let mut success = Some(true);
        self.frame.depth += 1;
        for statement in list {
            let runs = statement.only_after.map_or(Some(true), |needed| success.map(|it| it == needed));
            if self.frame.has_returned || runs == Some(false) {
                continue;
            }
            self.frame.line = statement.line;
            self.statements += 1;
            if self.frame.depth > DEPTH_MAX || self.statements > STATEMENTS_MAX {
                return Err(self.unreadable(TOO_LARGE));
            }
            if statement.opens_file {
                self.skip();
            }
            success = match runs.is_some() && !statement.opens_file && self.is_certain() {
                true => self.construct(&statement.construct)?,
                false => self.conditionally(|shell| shell.construct(&statement.construct))?,
            };
        }
        self.frame.depth -= 1;
        Ok(success)
    }

    fn conditionally<T>(
        &mut self,
        run: impl FnOnce(&mut Self) -> Result<T, Unreadable>,
    ) -> Result<Success, Unreadable> {
        let before = std::mem::replace(&mut self.frame.is_conditional, true);
        run(self)?;
        self.frame.is_conditional = before;
        Ok(None)
    }

    fn construct(&mut self, construct: &Construct) -> Result<Success, Unreadable> {
        match construct {
            Construct::Simple(words) => self.simple(words),
            Construct::Test(words) => self.extended_test(words),
            Construct::Not(list) => Ok(self.list(list)?.map(|success| !success)),
            Construct::Group(list) => self.list(list),
            Construct::If { condition, then, otherwise } => match self.list(condition)? {
                Some(holds) => self.list(if holds { then } else { otherwise }),
                None => self.conditionally(|shell| shell.list(then).and_then(|_| shell.list(otherwise))),
            },
            Construct::Branches { variable, words, body } => self.conditionally(|shell| {
                shell.arguments(words)?;
                variable.iter().try_for_each(|name| shell.assign(name, None))?;
                let before = shell.is_in_loop;
                shell.is_in_loop |= variable.is_some() || words.is_empty();
                let success = shell.list(body);
                shell.is_in_loop = before;
                success
            }),
            Construct::Function(_, _) if !self.is_certain() => Err(self.unreadable("a conditional function")),
            Construct::Function(name, body) => {
                self.functions.insert(name.clone(), (self.frame.file.clone(), body.clone()));
                Ok(Some(true))
            }
            Construct::Subshell => Ok(self.skip()),
        }
    }

    fn simple(&mut self, words: &[Word]) -> Result<Success, Unreadable> {
        let (assignments, command) = words.split_at(words.iter().take_while(|word| is_assignment(word)).count());
        let Some(first) = command.first() else {
            let mut success = Some(true);
            for word in assignments {
                let assignment = self.expand(word)?;
                if assignment.gap.is_some() {
                    success = None;
                }
                self.declare(assignment)?;
            }
            return Ok(success);
        };
        let mut arguments = Vec::new();
        let is_declaration = literal(first).is_some_and(|name| DECLARATIONS.contains(&name));
        for word in command {
            arguments.extend(self.argument(word, is_declaration && is_assignment(word))?);
        }
        // These assignments are only for the command.
        self.conditionally(|shell| shell.arguments(assignments))?;
        let texts: Vec<&str> = arguments.iter().map(|argument| argument.text.as_str()).collect();
        let name = texts.first().copied().unwrap_or("\0");
        if let Some((file, body)) = self.functions.get(name).cloned() {
            return self.call(&file, &body, true);
        }
        match (name, texts.get(1..).unwrap_or_default()) {
            (":" | "true" | "echo", _) => Ok(Some(true)),
            ("false", _) => Ok(Some(false)),
            ("test", operands) | ("[", [operands @ .., "]"]) => Ok(self.test(operands)),
            ("command", ["-v" | "-V", ..]) | ("type" | "which" | "break" | "continue", _) => Ok(None),
            ("printf", [format, ..]) if !format.starts_with(['-', GAP]) && !format.contains("%n") => Ok(None),
            ("cd" | "pushd" | "popd", _) => {
                self.changes_dir = Some(self.place());
                self.assign("PWD", Some(self.unknown())).map(|()| self.skip())
            }
            ("exit" | "ulimit" | "umask", _) => Ok(self.warn(SKIPPED)),
            ("return", _) => {
                self.frame.has_returned = self.is_certain();
                self.frame.may_have_returned = true;
                Ok(None)
            }
            _ if name.starts_with('-') && !assignments.is_empty() => Ok(self.warn(UNQUOTED)),
            ("." | "source", [file]) if assignments.is_empty() => self.include(file),
            ("set", options) if self.is_certain() => self.set_options(options),
            ("unset", ["-v", names @ ..] | names) if assignments.is_empty() && names.iter().all(|it| is_name(it)) => {
                names.iter().try_for_each(|name| self.assign(name, None)).map(|()| Some(true))
            }
            _ if is_declaration && assignments.is_empty() => self.declaration(name, &arguments[1..]),
            _ if UNPREDICTABLE.split(' ').chain(DECLARATIONS).chain([".", "source"]).any(|it| it == name) => {
                Err(self.unreadable(&format!("this use of `{name}`")))
            }
            _ if !name.is_ascii() => Err(self.unreadable("a command with a typographic space, quote or dash")),
            _ if name.contains(GAP) && (!name.contains('/') || name.contains('=')) => {
                Err(self.unreadable("a computed command"))
            }
            _ => Ok(self.skip()),
        }
    }

    fn include(&mut self, file: &str) -> Result<Success, Unreadable> {
        let path = self.working_dir.join(file);
        // Without a slash, bash searches PATH.
        let is_known = file.contains('/') && !file.contains(GAP) && (path.is_file() || !path.exists());
        let is_known = is_known && (file.starts_with('/') || self.changes_dir.is_none());
        let warnings = self.warnings.len();
        let result = match is_known && self.is_certain() && !self.has_skipped {
            true => self.source(&path),
            false => Err(self.unreadable("a sourced file that depends on a command or on PATH")),
        };
        let is_unread = result.as_ref().is_err_and(|error| error.why != TOO_LARGE);
        if !is_unread || !is_known || !path.is_file() || self.mentions_ours(&path) {
            return result;
        }
        let unknown = self.unknown();
        for (_, variable) in self.variables.iter_mut().filter(|(name, _)| !outlasts_unread_file(name)) {
            variable.value = Some(unknown.clone());
        }
        self.has_unread_file = true;
        self.warnings.truncate(warnings);
        Ok(self.warn(UNREAD_FILE))
    }

    fn set_options(&mut self, options: &[&str]) -> Result<Success, Unreadable> {
        let mut enables = true;
        for option in options {
            match option.split_at_checked(1) {
                Some((sign @ ("-" | "+"), letters)) if letters.chars().all(|c| "aeouvx".contains(c)) => {
                    enables = sign == "-";
                    self.exports_all = if letters.contains('a') { enables } else { self.exports_all };
                }
                _ if *option == "allexport" => self.exports_all = enables,
                _ if ["errexit", "nounset", "pipefail", "xtrace"].contains(option) => {}
                _ => return Err(self.unreadable("this use of `set`")),
            }
        }
        Ok(Some(true))
    }

    fn declaration(&mut self, command: &str, arguments: &[ShellValue]) -> Result<Success, Unreadable> {
        let count = arguments.iter().take_while(|it| it.text.starts_with(['-', '+'])).count();
        let flags: String = arguments[..count].iter().map(|it| it.text.as_str()).collect();
        let known_flags = if matches!(command, "export" | "readonly") { "" } else { "-grx" };
        if !flags.chars().all(|flag| known_flags.contains(flag)) || command == "local" && self.is_certain() {
            return Err(self.unreadable(&format!("this use of `{command}`")));
        }
        let exports = self.is_certain() && (command == "export" || flags.contains('x'));
        let mut success = Some(true);
        for argument in &arguments[count..] {
            if argument.text.starts_with('-') && argument.gap.is_none() {
                success = self.warn(UNQUOTED);
                continue;
            }
            let variable = self.declare(argument.clone())?;
            if exports {
                variable.is_exported = Ok(true);
            }
            variable.is_read_only |= command == "readonly" || flags.contains('r');
        }
        Ok(success)
    }

    /// Evaluates `NAME`, `NAME=value` or `NAME+=value`.
    fn declare(&mut self, ShellValue { text, gap }: ShellValue) -> Result<&mut ShellVariable, Unreadable> {
        let (target, more) = text.split_once('=').map_or((&*text, None), |(target, more)| (target, Some(more)));
        let name = target.strip_suffix('+').unwrap_or(target);
        if !is_name(name) {
            return Err(self.unreadable("a variable with a computed or invalid name"));
        }
        if more.is_some() || !self.is_certain() {
            let appends = name != target;
            let mut value = if appends { self.value(name).unwrap_or_default() } else { ShellValue::default() };
            value.append(ShellValue { text: more.unwrap_or_default().to_owned(), gap });
            self.assign(name, Some(value))?;
        }
        Ok(self.variable(name))
    }

    fn assign(&mut self, name: &str, value: Option<ShellValue>) -> Result<(), Unreadable> {
        if self.variable(name).is_read_only || expansion::is_of_bash(name) && name != "IFS" {
            return Err(self.unreadable(&format!("an assignment to {name}, which is read-only or special")));
        }
        let (value, is_exported) = match value {
            _ if !self.is_certain() => {
                let unknown = self.either(value.iter().chain(&self.value(name)));
                (self.common_options(name, value).or(Some(unknown)), Err(self.place()))
            }
            None => (None, Ok(false)),
            Some(_) if self.exports_all => (value, Ok(true)),
            Some(_) => (value, self.variable(name).is_exported.clone()),
        };
        let ShellValue { text, gap } = value.clone().unwrap_or_default();
        let last_known = if gap.is_none() { text } else { self.variable(name).last_known.clone() };
        *self.variable(name) =
            ShellVariable { value, last_known, place: self.place(), is_exported, is_read_only: false };
        Ok(())
    }

    /// An unknown one of these values. If it may begin a further option, no option that contains it is harmless.
    fn either<'a>(&self, mut values: impl Iterator<Item = &'a ShellValue>) -> ShellValue {
        let mut unknown = self.unknown();
        if values.any(|value| [" -", "\t-", "\n-", HARMLESS_OPTIONS].iter().any(|it| value.text.contains(it))) {
            unknown.text += HARMLESS_OPTIONS;
        }
        unknown
    }

    /// The value after an assignment that may not run, if it changes only Java options that set no key.
    fn common_options(&mut self, name: &str, new: Option<ShellValue>) -> Option<ShellValue> {
        let relevant = |value: ShellValue| {
            let words = value.text.split_ascii_whitespace().filter(|word| !is_harmless_option(word));
            Some(words.collect::<Vec<_>>().join(" ")).filter(|words| !words.contains(GAP))
        };
        // A site may collect options in a variable of its own, such as GC_OPTS.
        let is_option = |word: &str| ["-X", "-D", HARMLESS_OPTIONS].iter().any(|start| word.starts_with(start));
        let has_options = OPTION_VARIABLES.contains(&name)
            || new.iter().chain(&self.value(name)).any(|value| value.text.split_ascii_whitespace().any(is_option));
        if !has_options || is_read_by_java(name) || self.is_in_loop {
            return None;
        }
        let new = relevant(new?)?;
        let common = relevant(self.value(name).unwrap_or_default()).filter(|old| *old == new)?;
        if name != "CLIENT_JVMFLAGS" {
            self.warn(CONDITIONAL_OPTIONS);
        }
        let rest = if common.is_empty() { common } else { format!(" {common} {HARMLESS_OPTIONS}") };
        Some(ShellValue { text: format!("{HARMLESS_OPTIONS}{rest}"), ..self.unknown() })
    }

    fn variable(&mut self, name: &str) -> &mut ShellVariable {
        let unset = ShellVariable {
            value: None,
            last_known: String::new(),
            place: self.place(),
            is_exported: Ok(false),
            is_read_only: false,
        };
        self.variables.entry(name.to_owned()).or_insert(unset)
    }

    fn extended_test(&mut self, words: &[Word]) -> Result<Success, Unreadable> {
        if words.iter().any(|word| matches!(word[..], [Part::Opaque])) {
            return self.conditionally(|shell| shell.arguments(words));
        }
        let values = words.iter().map(|word| self.expand(word)).collect::<Result<Vec<_>, _>>()?;
        let operands: Vec<&str> = values.iter().map(|value| value.text.as_str()).collect();
        let has_pattern = operands.len() > 2 && operands[operands.len() - 1].contains(['*', '?', '[', '(', '\\']);
        Ok(if has_pattern { None } else { self.test(&operands) })
    }

    fn test(&self, operands: &[&str]) -> Success {
        match *operands {
            _ if operands.len() > 4 || operands.iter().any(|operand| operand.contains(GAP)) => None,
            [] => Some(false),
            [text] | ["-n", text] => Some(!text.is_empty()),
            ["-z", text] => Some(text.is_empty()),
            [one, operator @ ("=" | "==" | "!="), other] => Some((one == other) == (operator != "!=")),
            ["!", ref rest @ ..] => self.test(rest).map(|holds| !holds),
            [operator, file] if !self.has_skipped => {
                let path = if file.is_empty() { PathBuf::new() } else { self.working_dir.join(file) };
                match operator {
                    "-e" => Some(path.exists()),
                    "-f" => Some(path.is_file()),
                    "-d" => Some(path.is_dir()),
                    "-s" => Some(path.metadata().is_ok_and(|file| file.len() > 0)),
                    "-r" => Some(rustix::fs::access(&path, rustix::fs::Access::READ_OK).is_ok()),
                    "-x" => Some(rustix::fs::access(&path, rustix::fs::Access::EXEC_OK).is_ok()),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    fn skip(&mut self) -> Success {
        self.has_skipped = true;
        self.warn(SKIPPED)
    }

    /// Warns of a command. Its result is unknown.
    fn warn(&mut self, what: &str) -> Success {
        let warning = Warning::new(self.place(), what);
        if self.warnings.last() != Some(&warning) {
            self.warnings.push(warning);
        }
        None
    }

    fn is_certain(&self) -> bool {
        !self.frame.is_conditional && !self.frame.may_have_returned
    }

    fn place(&self) -> KeyLocation {
        KeyLocation::Line(self.frame.file.clone(), self.frame.line)
    }

    fn unreadable(&self, why: &str) -> Unreadable {
        Unreadable { place: self.place(), why: why.to_owned() }
    }
}

const TOO_LARGE: &str = "too deep nesting, or too many commands";
const UNREAD_FILE: &str =
    "only zkServer.sh can read the file that this line sources; it names no variable of the server";
const CONDITIONAL_OPTIONS: &str = "the options that this line adds depend on a condition, and have no effect";
const SKIPPED: &str = "this line has a command, which only zkServer.sh runs";
/// systemd reads `JVMFLAGS=-Xmx1g -Da=b` as one value.
const UNQUOTED: &str = "a shell loses options of this line: put the value in quotes, because it contains a blank";

/// Whether this Java option sets no key that has an effect, whatever its gaps stand for.
pub(super) fn is_harmless_option(word: &str) -> bool {
    let known = word.split(GAP).next().unwrap_or_default();
    let only_places_logs = word.starts_with(LOG_DIR_OPTION) && word.contains(GAP);
    word == HARMLESS_OPTIONS || !word.contains(HARMLESS_OPTIONS) && (only_places_logs || never_sets_key(known))
}

fn outlasts_unread_file(name: &str) -> bool {
    is_ours(name) || ["HOME", "HOSTNAME", "LOGNAME", "USER", "ZOOBINDIR", "ZOOKEEPER_PREFIX"].contains(&name)
}

fn is_assignment(word: &[Part]) -> bool {
    let Some(Part::Unquoted(text)) = word.first() else { return false };
    text.split_once('=').is_some_and(|(target, _)| is_name(target.strip_suffix('+').unwrap_or(target)))
}

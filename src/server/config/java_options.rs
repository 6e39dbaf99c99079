//! Java options as configuration keys: `-Dzookeeper.snapCount=5` has the same effect as with Apache.
//!
//! Apache's server reads them from variables, which start scripts set from files beside the configuration:
//!
//! ```text
//! /etc/zookeeper/conf/environment        JAVA_OPTS, as Debian's package has it
//! /etc/default/zookeeper                 the same
//! <conf-dir>/zookeeper-env.sh, java.env  SERVER_JVMFLAGS and JVMFLAGS, as zkServer.sh has it
//! ```
//!
//! These files are shell scripts. They are not run, because checking a configuration must have no side effects. Only
//! plain assignments are read. Anything else that sets one of the variables below causes a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use ringkeeper_common::properties;
use ringkeeper_common::spelling::edit_distance;

use super::environment::Environment;
use super::error::{KeyLocation, Warning};
use super::keys;

/// Variables with options for Apache's JVM, weakest first: if a `-D` is repeated, Java uses the last one, and
/// zkServer.sh puts `SERVER_JVMFLAGS` before `JVMFLAGS`.
const VARIABLES: [&str; 3] = [JAVA_OPTS, "SERVER_JVMFLAGS", "JVMFLAGS"];
const JAVA_OPTS: &str = "JAVA_OPTS";

/// zkServer.sh's switch for `datadir.autocreate=false`.
const AUTOCREATE_DISABLE: &str = "ZOO_DATADIR_AUTOCREATE_DISABLE";

/// Set by `tools/zkEnv.sh`, which has already run the files, so their variables are in the environment.
const FILES_WERE_RUN: &str = "RINGKEEPER_ENVIRONMENT_READ";

/// Commands that may set variables in another way than by an assignment.
const SETTING_COMMANDS: [&str; 3] = [".", "source", "eval"];

/// Words that show that a script does more than set variables.
const COMMANDS: [&str; 9] = ["if", "case", "for", "while", "&&", "||", "{", "eval", "unset"];

/// System properties that Apache reads without the prefix `zookeeper.`.
pub(super) const UNPREFIXED: [&str; 10] = [
    "fsync.warningthresholdms",
    "follower.nodelay",
    "java.security.auth.login.config",
    "java.security.krb5.conf",
    "jute.maxbuffer",
    "leader.nodelay",
    "readonlymode.enabled",
    "znode.container.checkIntervalMs",
    "znode.container.maxNeverUsedIntervalMs",
    "znode.container.maxPerMinute",
];

/// Prefixes of keys that Apache reads only from files. `zookeeper.server.principal` and similar keys are meant for
/// clients.
const FILE_ONLY: [&str; 3] = ["server.", "group", "weight"];

/// A key that a Java option sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JavaOption {
    /// The variable, or the line of the file that sets it.
    pub place: KeyLocation,
    pub key: String,
    pub value: String,
}

#[derive(Clone, Debug, Default)]
pub struct JavaOptions {
    /// Weakest first.
    pub options: Vec<JavaOption>,
    /// All properties under their own names. Other files may name them as `${name}`.
    pub properties: BTreeMap<String, String>,
    /// `ZOO_LOG_DIR`: the log directory of start scripts.
    pub log_dir: Option<String>,
    /// Files that could not be parsed, and keys that have no effect as options.
    pub warnings: Vec<Warning>,
}

impl JavaOptions {
    /// Finds the options for the configuration file at `path`.
    ///
    /// `-Dzookeeper.K=V` sets `K`, and a few properties have no such prefix. Other JVM options have no effect here, nor
    /// have options that look like members of an ensemble.
    pub fn find(path: &Path, environment: &Environment) -> JavaOptions {
        let mut found = JavaOptions { properties: properties_of_java(environment), ..JavaOptions::default() };
        let variables = Variables::read(path, environment, &mut found.warnings);
        found.log_dir = variables.get("ZOO_LOG_DIR").map(|(dir, _)| dir.to_string());
        if let Some((_, place)) = variables.get(AUTOCREATE_DISABLE) {
            found.options.push(JavaOption { place, key: "datadir.autocreate".to_string(), value: "false".to_string() });
        }
        for variable in VARIABLES {
            let Some((options, place)) = variables.get(variable) else { continue };
            for option in options.split_ascii_whitespace() {
                let Some((name, value)) = option.strip_prefix("-D").and_then(|option| option.split_once('=')) else {
                    continue;
                };
                found.properties.insert(name.to_string(), value.to_string());
                let Some(key) = key_of(name) else {
                    if let Some(meant) = meant_by(name) {
                        let what = format!("{name} is not read; did you mean `{meant}`?");
                        found.warnings.push(Warning::new(place.clone(), what));
                    }
                    continue;
                };
                if keys::find(key).is_some_and(keys::Key::is_native) {
                    // Apache's server reads such keys only from its file. ringkeeper has always read them from these
                    // two variables.
                    let counts = variable != JAVA_OPTS && matches!(place, KeyLocation::Variable(_));
                    let what = match counts {
                        true => "has an effect only with ringkeeper, and only if the configuration file does not set",
                        false => "has no effect: only the configuration file can set",
                    };
                    let warning = Warning::new(place.clone(), format!("{name} {what} {key}"));
                    found.warnings.push(Warning { misleads: !counts, ..warning });
                    if !counts {
                        continue;
                    }
                }
                found.options.push(JavaOption { place: place.clone(), key: key.to_string(), value: value.to_string() });
            }
        }
        found
    }
}

/// The key that a system property sets.
pub(super) fn key_of(name: &str) -> Option<&str> {
    let key = name.strip_prefix("zookeeper.").or_else(|| UNPREFIXED.contains(&name).then_some(name))?;
    (!FILE_ONLY.iter().any(|start| key.starts_with(start))).then_some(key)
}

/// The property that was meant by one that nobody reads: another spelling, or the same with its prefix.
fn meant_by(name: &str) -> Option<String> {
    let is_near = |known: &&&str| edit_distance(&name.to_ascii_lowercase(), &known.to_ascii_lowercase(), 1).is_some();
    if let Some(known) = UNPREFIXED.iter().find(is_near) {
        return Some((*known).to_string());
    }
    let key = keys::all().find(|key| key.family().is_none() && key.name.eq_ignore_ascii_case(name))?;
    Some(format!("zookeeper.{}", key.name))
}

/// The standard properties of a Java program, as far as this process knows their values.
fn properties_of_java(environment: &Environment) -> BTreeMap<String, String> {
    let dir = environment.working_dir.display().to_string();
    let of_process = [("java.home", "JAVA_HOME"), ("user.home", "HOME"), ("user.name", "USER")];
    let of_process = of_process.into_iter().filter_map(|(name, variable)| Some((name, environment.get(variable)?)));
    let fixed = [("user.dir", dir.as_str()), ("java.io.tmpdir", "/tmp"), ("file.separator", "/")];
    fixed.into_iter().chain(of_process).map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

/// The variables of the process, overridden by those from files.
struct Variables<'a> {
    environment: &'a Environment,
    set: BTreeMap<String, (String, KeyLocation)>,
    /// Those that only a shell could set.
    unknown: BTreeSet<String>,
}

impl Variables<'_> {
    fn read<'a>(path: &Path, environment: &'a Environment, warnings: &mut Vec<Warning>) -> Variables<'a> {
        let mut variables = Variables { environment, set: BTreeMap::new(), unknown: BTreeSet::new() };
        let were_run = environment.get(FILES_WERE_RUN).is_some();
        for file in files(&environment.working_dir.join(path)) {
            match fs::read(&file).map(|text| properties::text(&text)) {
                Ok(text) if were_run => name_what_a_shell_misreads(&file, &text, warnings),
                Ok(text) => variables.assign(&file, &text, warnings),
                Err(_) if were_run => {}
                Err(cause) => warnings.push(Warning::new(KeyLocation::File(file), format!("cannot be read: {cause}"))),
            }
        }
        variables
    }

    /// The value in effect, if it is not empty, and where it is set.
    fn get(&self, name: &str) -> Option<(&str, KeyLocation)> {
        let (value, place) = match self.set.get(name) {
            Some((value, place)) => (value.as_str(), place.clone()),
            None => (self.environment.get(name)?, KeyLocation::Variable(name.to_string())),
        };
        (!value.is_empty()).then_some((value, place))
    }

    fn assign(&mut self, file: &Path, text: &str, warnings: &mut Vec<Warning>) {
        let mut does_more = false;
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let is_odd_space = |c: char| c.is_whitespace() && !c.is_ascii();
        let is_setting = |line: &str| !line.trim_start().starts_with('#');
        for (_, line) in text.lines().zip(1..).filter(|(text, _)| is_setting(text) && text.contains(is_odd_space)) {
            let what = "a no-break space counts as a space here, but not for a shell or Java: replace it";
            warnings.push(Warning::new(KeyLocation::Line(file.to_path_buf(), line), what));
        }
        for (_, line) in text.lines().zip(1..).filter(|(text, _)| is_setting(text) && text.contains(is_typographic)) {
            let what = "has a typographic space, quote or dash, which a shell and Java do not read as such: replace it";
            warnings.push(Warning::new(KeyLocation::Line(file.to_path_buf(), line), what));
        }
        let words = words(&text.replace(is_odd_space, " "));
        for (i, Word { line, text: word, .. }) in words.iter().enumerate() {
            does_more |= COMMANDS.contains(&word.as_str());
            let before = i.checked_sub(1).map(|before| &words[before]);
            let begins = before
                .is_none_or(|before| before.ends || COMMANDS.contains(&before.text.as_str()) || before.text == "then");
            let is_export = before.is_some_and(|before| before.text == "export") && word.contains(['$', '`']);
            if begins && SETTING_COMMANDS.contains(&word.as_str()) || is_export && !word.contains('=') {
                let what = "counts only for tools/zkServer.sh: only plain assignments are read here";
                warnings.push(Warning::new(KeyLocation::Line(file.to_path_buf(), *line), what));
            }
            let Some((name, value)) = word.split_once('=') else { continue };
            let (name, before) = match name.strip_suffix('+') {
                Some(name) => (name, self.get(name).map_or(String::new(), |(value, _)| value.to_string())),
                None => (name, String::new()),
            };
            let place = KeyLocation::Line(file.to_path_buf(), *line);
            let why = match self.expand(value) {
                Some(_) if !does_more && has_loose_option(&words[i..]) => {
                    "is not read here: put the value in quotes, because it contains a blank"
                }
                Some(value) if !does_more => {
                    self.unknown.remove(name);
                    self.set.insert(name.to_string(), (before + &value, place));
                    continue;
                }
                _ => "counts only for tools/zkServer.sh: this is more than a plain assignment",
            };
            if VARIABLES.contains(&name) {
                warnings.push(Warning::new(place, format!("{name} {why}")));
            } else {
                self.unknown.insert(name.to_string());
            }
        }
    }

    /// The text with `$NAME` and `${NAME}` replaced; `None` if it contains any other expansion.
    fn expand(&self, text: &str) -> Option<String> {
        let mut parts = text.split('$');
        let mut expanded = parts.next().unwrap_or_default().to_string();
        for part in parts {
            let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
            let (name, rest) = match part.strip_prefix('{') {
                Some(part) => part.split_once('}')?,
                None => part.split_at(part.find(|c| !is_name(c)).unwrap_or(part.len())),
            };
            if name.is_empty() || !name.chars().all(is_name) || self.unknown.contains(name) {
                return None;
            }
            expanded.push_str(self.get(name).map_or("", |(value, _)| value));
            expanded.push_str(rest);
        }
        (!expanded.contains('`')).then_some(expanded)
    }
}

/// A word of a shell script, without its quotes.
#[derive(Debug, PartialEq, Eq)]
struct Word {
    /// The line in which it begins.
    line: u32,
    text: String,
    /// Whether it is the last word of its command.
    ends: bool,
}

/// Whether an option follows the first word in the same command, as in `JVMFLAGS=-Xmx1g -Da=b`. systemd takes both
/// options for the value, but a shell does not.
fn has_loose_option(words: &[Word]) -> bool {
    let others = words.iter().zip(&words[1..]);
    let mut others = others.take_while(|(before, word)| !before.ends && !COMMANDS.contains(&word.text.as_str()));
    others.any(|(_, word)| word.text.starts_with('-'))
}

/// The words of a shell script.
fn words(text: &str) -> Vec<Word> {
    let mut words: Vec<Word> = Vec::new();
    let mut chars = text.trim_start_matches('\u{feff}').chars().peekable();
    let (mut word, mut begins, mut quote, mut line) = (String::new(), None, None, 1);
    while let Some(c) = chars.next() {
        let here = line;
        line += u32::from(c == '\n');
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (None, '"' | '\'') => quote = Some(c),
            (None | Some('"'), '\\') => match chars.next() {
                Some('\n') => line += 1,
                escaped => word.extend(escaped),
            },
            (None, '#') if begins.is_none() => {
                while chars.next_if(|c| *c != '\n').is_some() {}
                continue;
            }
            (None, ' ' | '\t' | '\n' | ';') => {
                words.extend(begins.take().map(|line| Word { line, text: std::mem::take(&mut word), ends: false }));
                if matches!(c, '\n' | ';') {
                    words.last_mut().into_iter().for_each(|last| last.ends = true);
                }
                continue;
            }
            _ => word.push(c),
        }
        begins.get_or_insert(here);
    }
    words.extend(begins.map(|line| Word { line, text: word, ends: true }));
    words
}

/// The files that start scripts read for the configuration at `path`, in their order.
fn files(path: &Path) -> Vec<PathBuf> {
    let dir = path.parent().unwrap_or(Path::new("/"));
    let etc = dir.ancestors().find(|above| above.file_name().is_some_and(|name| name == "etc"));
    let mut files = vec![dir.join("environment")];
    files.extend(etc.map(|etc| etc.join("default/zookeeper")));
    files.extend(["zookeeper-env.sh", "java.env"].map(|name| dir.join(name)));
    files.retain(|file| file.is_file());
    files
}

/// Warns of a file that `tools/zkServer.sh` has run, and whose settings its shell may have lost.
fn name_what_a_shell_misreads(file: &Path, text: &str, warnings: &mut Vec<Warning>) {
    let is_odd = |c: char| c.is_whitespace() && !c.is_ascii() || is_typographic(c);
    let has_odd_setting = text.lines().any(|line| !line.trim_start().starts_with('#') && line.contains(is_odd));
    if has_odd_setting || text.replace("\r\n", "\n").contains('\r') {
        let what =
            "has CR line ends, or a typographic space, quote or dash, so the shell may have lost options: replace them";
        warnings.push(Warning::new(KeyLocation::File(file.to_path_buf()), what));
    }
}

/// The last of these stands for a byte that is not UTF-8, such as a no-break space of Latin-1.
fn is_typographic(c: char) -> bool {
    matches!(c, '\u{2013}' | '\u{2014}' | '\u{2018}'..='\u{201e}' | '\u{fffd}')
}

#[cfg(test)]
mod tests {
    use ringkeeper_testkit::TempDir;

    use super::*;

    /// Reads the options for `etc/zookeeper/conf/zoo.cfg` in a fresh directory with these files, and compares options
    /// and warnings.
    #[track_caller]
    fn check(variables: &[(&str, &str)], files: &[(&str, &str)], expected: &[&str]) {
        let scratch = TempDir::new();
        for (name, text) in files {
            scratch.write(name, text);
        }
        let environment = Environment::new(variables, scratch.path(), Path::new("/p"));
        let found = JavaOptions::find(Path::new("etc/zookeeper/conf/zoo.cfg"), &environment);
        let options = found.options.iter().map(|option| format!("{}: {}={}", option.place, option.key, option.value));
        let warnings = found.warnings.iter().map(|warning| format!("! {warning}"));
        let root = format!("{}/", scratch.path().display());
        let all: Vec<String> = options.chain(warnings).map(|line| line.replace(&root, "")).collect();
        assert_eq!(all, expected);
    }

    #[test]
    fn files_of_other_editors_are_read() {
        let file = "etc/zookeeper/conf/java.env";
        check(&[], &[(file, "# old Mac\rJVMFLAGS=-Djute.maxbuffer=9\r")], &[&format!("{file}:2: jute.maxbuffer=9")]);
        let warning =
            format!("! {file}:1: a no-break space counts as a space here, but not for a shell or Java: replace it");
        let text = "JVMFLAGS=\"-Xmx1g\u{a0}-Djute.maxbuffer=9\"";
        check(&[], &[(file, text)], &[&format!("{file}:1: jute.maxbuffer=9"), &warning]);
        let what = "has a typographic space, quote or dash, which a shell and Java do not read as such: replace it";
        for text in ["JVMFLAGS=\u{2013}Djute.maxbuffer=9", "JVMFLAGS=-Xmx1g\u{fffd}-Djute.maxbuffer=9"] {
            check(&[], &[(file, text)], &[&format!("! {file}:1: {what}")]);
        }
        let what =
            "has CR line ends, or a typographic space, quote or dash, so the shell may have lost options: replace them";
        for text in ["# old Mac\rJVMFLAGS=-Djute.maxbuffer=9\r", text] {
            check(&[(FILES_WERE_RUN, "1")], &[(file, text)], &[&format!("! {file}: {what}")]);
        }
    }

    #[test]
    fn variables_become_keys() {
        check(
            &[
                ("SERVER_JVMFLAGS", "-Xmx1g -Dzookeeper.snapCount=5 -Djute.maxbuffer=9"),
                (
                    "JVMFLAGS",
                    "-Djava.net.preferIPv4Stack=true -Dzookeeper.x -Dzookeeper.server.principal=zk/host@REALM",
                ),
                ("ZOO_DATADIR_AUTOCREATE_DISABLE", "1"),
            ],
            &[],
            &[
                "environment variable ZOO_DATADIR_AUTOCREATE_DISABLE: datadir.autocreate=false",
                "environment variable SERVER_JVMFLAGS: snapCount=5",
                "environment variable SERVER_JVMFLAGS: jute.maxbuffer=9",
            ],
        );
    }

    /// Debian's package keeps Java options there, such as a larger `jute.maxbuffer`. Without them, clients with large
    /// znodes would lose their connections.
    #[test]
    fn the_files_of_debians_package_count() {
        let environment = "ZOOCFG=/etc/zookeeper/conf/zoo.cfg\nZOO_LOG_DIR=/var/log/zookeeper\n\
            JAVA_OPTS=\"-Djute.maxbuffer=4194304 -Dzookeeper.skipACL=yes\"\nCLASSPATH=\"/etc:/usr\"\n";
        let conf = ("etc/zookeeper/conf/environment", environment);
        let of_conf = "etc/zookeeper/conf/environment:3: jute.maxbuffer=4194304";
        check(&[], &[conf], &[of_conf, "etc/zookeeper/conf/environment:3: skipACL=yes"]);
        let default = ("etc/default/zookeeper", "# more\n\nJAVA_OPTS=\"$JAVA_OPTS -Dzookeeper.snapCount=7\"\r\n");
        check(
            &[],
            &[conf, default],
            &[
                "etc/default/zookeeper:3: jute.maxbuffer=4194304",
                "etc/default/zookeeper:3: skipACL=yes",
                "etc/default/zookeeper:3: snapCount=7",
            ],
        );
        check(&[("RINGKEEPER_ENVIRONMENT_READ", "1")], &[conf, default], &[]);
    }

    #[test]
    fn the_files_of_zkserver_count() {
        let env = ("etc/zookeeper/conf/zookeeper-env.sh", "export SERVER_JVMFLAGS='-Dzookeeper.snapCount=5';\n");
        let java = ("etc/zookeeper/conf/java.env", "\u{feff}JVMFLAGS+=\" -Dzookeeper.snapCount=${N}0\" # N is 3\n");
        check(
            &[("N", "3"), ("JVMFLAGS", "-Xmx1g")],
            &[env, java],
            &["etc/zookeeper/conf/zookeeper-env.sh:1: snapCount=5", "etc/zookeeper/conf/java.env:1: snapCount=30"],
        );
    }

    #[test]
    fn assignments_that_need_a_shell_cause_a_warning() {
        let what = "JVMFLAGS counts only for tools/zkServer.sh: this is more than a plain assignment";
        let name = "etc/zookeeper/conf/java.env";
        for text in
            ["JVMFLAGS=$(flags -a)", "JVMFLAGS=`flags`", "if [ -f x ]; then JVMFLAGS=-Dzookeeper.snapCount=5; fi"]
        {
            check(&[], &[(name, text)], &[&format!("! {name}:1: {what}")]);
        }
        check(&[], &[(name, "if true; then JAVA_HOME=/java; fi")], &[]);
        // Options from another file.
        let what = "counts only for tools/zkServer.sh: only plain assignments are read here";
        for text in [". \"$ZOOCFGDIR/site.env\"", "[ -f x ] && source x", "eval `flags`", "export $(cat flags)"] {
            check(&[], &[(name, text)], &[&format!("! {name}:1: {what}")]);
        }
        let what = "JVMFLAGS counts only for tools/zkServer.sh: this is more than a plain assignment";
        check(&[], &[(name, "A=$(flags)\nJVMFLAGS=$A")], &[&format!("! {name}:2: {what}")]);
    }

    /// Apache ignores them without a word.
    #[test]
    fn an_option_that_misses_the_one_that_was_meant_causes_a_warning() {
        let options = "-Djute.maxBuffer=4194304 -DsnapCount=5000 -Duser.language=de -Dmy.own=1";
        check(
            &[("SERVER_JVMFLAGS", options)],
            &[],
            &[
                "! environment variable SERVER_JVMFLAGS: jute.maxBuffer is not read; did you mean `jute.maxbuffer`?",
                "! environment variable SERVER_JVMFLAGS: snapCount is not read; did you mean `zookeeper.snapCount`?",
            ],
        );
    }

    /// systemd reads such a file with `EnvironmentFile=`, and needs no quotes.
    #[test]
    fn a_value_that_a_shell_would_cut_causes_a_warning() {
        let name = "etc/default/zookeeper";
        let warning = "JVMFLAGS is not read here: put the value in quotes, because it contains a blank";
        for text in ["JVMFLAGS=-Xmx1g -Djute.maxbuffer=9\n", "A=1\nexport JVMFLAGS=-Xmx1g   -server"] {
            let line = text.lines().count();
            let expected = ["environment variable JVMFLAGS: jute.maxbuffer=9", &format!("! {name}:{line}: {warning}")];
            check(&[("JVMFLAGS", "-Xmx1g -Djute.maxbuffer=9")], &[(name, text)], &expected);
        }
        for text in [
            "JVMFLAGS=-Djute.maxbuffer=9; x -y",
            "JVMFLAGS=-Djute.maxbuffer=9 && x -y",
            "JVMFLAGS=-Djute.maxbuffer=9 # -Xmx1g\n-x",
        ] {
            check(&[], &[(name, text)], &[&format!("{name}:1: jute.maxbuffer=9")]);
        }
    }

    #[test]
    fn words_have_lines_and_no_quotes() {
        let found = words("\u{feff}# it's\nA=1 B='x  #\ny'\"\\\"z\";C=\\\n2 #\n\nD= \\ \nE");
        let expected = [
            (2, "A=1", false),
            (2, "B=x  #\ny\"z", true),
            (3, "C=2", true),
            (6, "D=", false),
            (6, " ", true),
            (7, "E", true),
        ];
        assert_eq!(found, expected.map(|(line, text, ends)| Word { line, text: text.to_string(), ends }));
    }

    /// Apache reads these keys only from the file.
    #[test]
    fn native_keys_count_only_in_the_servers_own_variables() {
        check(
            &[("JVMFLAGS", "-Dzookeeper.tickTime=5"), ("JAVA_OPTS", "-Dzookeeper.tickTime=6")],
            &[],
            &[
                "environment variable JVMFLAGS: tickTime=5",
                "! environment variable JAVA_OPTS: zookeeper.tickTime has no effect: only the configuration file can set tickTime",
                "! environment variable JVMFLAGS: zookeeper.tickTime has an effect only with ringkeeper, and only if the \
                 configuration file does not set tickTime",
            ],
        );
    }
}

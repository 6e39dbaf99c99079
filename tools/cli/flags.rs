//! Parses options and arguments of a command, by the rules of the library in Apache's shell.
//!
//! Source: `DefaultParser` of commons-cli 1.11. Options may come anywhere, and `--` ends them. Options without a value
//! can be joined (`-sw`), and a value can directly follow its option (`-v3`, `-v=3`). A word that begins with `-` and
//! is not an option is an error, even a negative number, unless an option needs a value. Errors begin with a Java
//! class, because Apache's shell prints them like that.

pub struct Flag {
    /// Without the dash. Usually one letter.
    pub name: &'static str,
    pub takes_value: bool,
    pub about: &'static str,
}

pub const fn switch(name: &'static str, about: &'static str) -> Flag {
    Flag { name, takes_value: false, about }
}

pub const fn valued(name: &'static str, about: &'static str) -> Flag {
    Flag { name, takes_value: true, about }
}

/// How the options of a command can be combined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    Any,
    /// At most one.
    One,
    /// Exactly one.
    Required,
}

/// Parsed options and arguments.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ParsedArgs {
    flags: Vec<(&'static str, Option<String>)>,
    /// The command's name, then its arguments.
    pub arguments: Vec<String>,
}

impl ParsedArgs {
    pub fn has(&self, name: &str) -> bool {
        self.flags.iter().any(|(known, _)| *known == name)
    }

    /// The value of an option. If the option occurs twice, the first value counts.
    pub fn value(&self, name: &str) -> Option<&str> {
        self.flags.iter().find(|(known, _)| *known == name).and_then(|(_, value)| value.as_deref())
    }
}

/// Parses the words of a command, which begin with its name.
pub fn parse(flags: &'static [Flag], choice: Choice, words: &[String]) -> Result<ParsedArgs, String> {
    let mut parser = Parser { flags, choice, parsed: ParsedArgs::default(), open: None };
    let mut is_over = false;
    for word in words {
        if is_over {
            parser.parsed.arguments.push(word.clone());
        } else if word == "--" {
            is_over = true;
        } else if parser.open.is_some() && (!parser.is_option(word) || is_negative_number(word)) {
            parser.fill(unquoted(word));
        } else if word.starts_with('-') && word.len() > 1 {
            parser.option(word)?;
        } else {
            parser.parsed.arguments.push(word.clone());
        }
    }
    parser.check_open()?;
    if choice == Choice::Required && parser.parsed.flags.is_empty() {
        let all: Vec<String> = flags.iter().map(|flag| format!("-{} {}", flag.name, flag.about)).collect();
        return Err(exception("MissingOption", &format!("Missing required option: [{}]", all.join(", "))));
    }
    Ok(parser.parsed)
}

struct Parser {
    flags: &'static [Flag],
    choice: Choice,
    parsed: ParsedArgs,
    /// The last option of `parsed`, if it still needs a value.
    open: Option<&'static str>,
}

impl Parser {
    fn find(&self, name: &str) -> Option<&'static Flag> {
        self.flags.iter().find(|flag| flag.name == name)
    }

    /// Whether a word is an option, although it could be the value of one.
    fn is_option(&self, word: &str) -> bool {
        let Some(rest) = word.strip_prefix('-').filter(|rest| !rest.is_empty()) else { return false };
        let name = rest.split_once('=').map_or(rest, |(name, _)| name);
        let first = name.chars().next().map(String::from);
        self.find(name).is_some() || first.is_some_and(|first| self.find(&first).is_some())
    }

    fn option(&mut self, word: &str) -> Result<(), String> {
        let unknown = || Err(exception("UnrecognizedOption", &format!("Unrecognized option: {word}")));
        if word.starts_with("--") {
            return unknown();
        }
        let text = &word[1..];
        if let Some((name, value)) = text.split_once('=') {
            // Only options with one letter accept -v=3.
            return match self.find(name) {
                Some(flag) if flag.takes_value && name.chars().count() == 1 => {
                    self.open(flag)?;
                    self.fill(value);
                    Ok(())
                }
                _ => unknown(),
            };
        }
        if let Some(flag) = self.find(text) {
            return self.open(flag);
        }
        // Joined options. The last one may take the rest as its value.
        for (at, letter) in text.char_indices() {
            let Some(flag) = self.find(&letter.to_string()) else { return unknown() };
            self.open(flag)?;
            let rest = &text[at + letter.len_utf8()..];
            if flag.takes_value && !rest.is_empty() {
                self.fill(rest);
                break;
            }
        }
        Ok(())
    }

    fn open(&mut self, flag: &'static Flag) -> Result<(), String> {
        self.check_open()?;
        let other = self.parsed.flags.first().map(|(name, _)| *name);
        if let Some(other) = other.filter(|other| self.choice != Choice::Any && *other != flag.name) {
            let text = format!(
                "The option '{}' was specified but an option from this group has already been selected: '{other}'",
                flag.name
            );
            return Err(exception("AlreadySelected", &text));
        }
        self.parsed.flags.push((flag.name, None));
        self.open = flag.takes_value.then_some(flag.name);
        Ok(())
    }

    fn fill(&mut self, value: &str) {
        self.parsed.flags.last_mut().expect("an open option is the last one").1 = Some(value.to_owned());
        self.open = None;
    }

    fn check_open(&self) -> Result<(), String> {
        match self.open {
            Some(name) => Err(exception("MissingArgument", &format!("Missing argument for option: {name}"))),
            None => Ok(()),
        }
    }
}

fn exception(class: &str, text: &str) -> String {
    format!("org.apache.commons.cli.{class}Exception: {text}")
}

fn is_negative_number(word: &str) -> bool {
    word.parse::<f64>().is_ok()
}

/// Removes a pair of double quotes.
fn unquoted(value: &str) -> &str {
    let inside = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));
    inside.filter(|inside| !inside.contains('"')).unwrap_or(value)
}

/// The options in a usage text, one per line, sorted without regard to case. Source: `HelpFormatter.printOptions`.
pub fn usage(flags: &[Flag]) -> String {
    let head = |flag: &Flag| format!(" -{}{}", flag.name, if flag.takes_value { " <arg>" } else { "" });
    let width = flags.iter().map(|flag| head(flag).len()).max().unwrap_or(0);
    let mut sorted: Vec<&Flag> = flags.iter().collect();
    sorted.sort_by_key(|flag| flag.name.to_lowercase());
    sorted.iter().map(|flag| format!("{:width$}   {}\n", head(flag), flag.about)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLAGS: &[Flag] = &[switch("s", "stats"), switch("w", "watch"), valued("v", "version"), valued("add", "more")];

    fn parsed(line: &str) -> Result<ParsedArgs, String> {
        parse(FLAGS, Choice::Any, &crate::words::split(line))
    }

    #[track_caller]
    fn check(line: &str, flags: &[(&'static str, Option<&str>)], arguments: &[&str]) {
        let flags = flags.iter().map(|(name, value)| (*name, value.map(str::to_owned))).collect();
        let arguments = arguments.iter().map(|word| (*word).to_owned()).collect();
        assert_eq!(parsed(line), Ok(ParsedArgs { flags, arguments }), "{line}");
    }

    #[test]
    fn options_may_come_anywhere() {
        check("get -s /a -w", &[("s", None), ("w", None)], &["get", "/a"]);
        check("get -sw /a", &[("s", None), ("w", None)], &["get", "/a"]);
        check("set -v 3 /a x", &[("v", Some("3"))], &["set", "/a", "x"]);
        check("set -v3 /a -", &[("v", Some("3"))], &["set", "/a", "-"]);
        check("set -v=3 /a", &[("v", Some("3"))], &["set", "/a"]);
        check("set -sv3 /a", &[("s", None), ("v", Some("3"))], &["set", "/a"]);
        check("set -v -1 /a", &[("v", Some("-1"))], &["set", "/a"]);
        check("x -add 1=2", &[("add", Some("1=2"))], &["x"]);
        check("get -- -s", &[], &["get", "-s"]);
        assert_eq!(parsed("x -v 1 -v 2").unwrap().value("v"), Some("1"));
    }

    #[test]
    fn errors_are_worded_as_javas() {
        let error = |line: &str| parsed(line).unwrap_err();
        assert_eq!(error("get -z /a"), "org.apache.commons.cli.UnrecognizedOptionException: Unrecognized option: -z");
        assert_eq!(error("set /a -5"), "org.apache.commons.cli.UnrecognizedOptionException: Unrecognized option: -5");
        assert_eq!(
            error("get --stat /a"),
            "org.apache.commons.cli.UnrecognizedOptionException: Unrecognized option: --stat"
        );
        assert_eq!(
            error("set /a x -v"),
            "org.apache.commons.cli.MissingArgumentException: Missing argument for option: v"
        );
        assert_eq!(
            error("set -v -s /a x"),
            "org.apache.commons.cli.MissingArgumentException: Missing argument for option: v"
        );
    }

    #[test]
    fn only_one_option_of_a_choice_is_accepted() {
        let parse = |choice, line: &str| parse(FLAGS, choice, &crate::words::split(line));
        assert!(parse(Choice::One, "x /a").is_ok());
        assert!(parse(Choice::One, "x -s -s /a").is_ok());
        assert_eq!(
            parse(Choice::One, "x -s -w /a").unwrap_err(),
            "org.apache.commons.cli.AlreadySelectedException: The option 'w' was specified but an option from this \
             group has already been selected: 's'"
        );
        assert!(parse(Choice::Required, "x /a").unwrap_err().contains("Missing required option: [-s stats, -w watch,"));
    }

    #[test]
    fn the_usage_is_aligned() {
        assert_eq!(usage(&FLAGS[..3]), " -s         stats\n -v <arg>   version\n -w         watch\n");
    }
}

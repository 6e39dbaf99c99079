//! From words to values.

use super::syntax::{Modifier, Part, Word, is_name, literal};
use super::{Evaluator, GAP, Gap, ShellValue, Unreadable, is_assignment, is_harmless_option, outlasts_unread_file};

/// Linux passes no longer variable to a program. A longer word is unreadable.
pub(super) const VALUE_BYTES_MAX: usize = 128 << 10;

/// Variables that bash maintains, or that change its rules, besides `BASH*`.
const OF_BASH: &str = "_ DIRSTACK EPOCHREALTIME EPOCHSECONDS EUID FUNCNAME GROUPS HISTCMD HOSTTYPE IFS LINENO MACHTYPE \
    OLDPWD OPTERR OPTIND OSTYPE PIPESTATUS POSIXLY_CORRECT PPID RANDOM SECONDS SHELLOPTS SHLVL SRANDOM UID";
/// Variables that bash or a start script sets if the environment lacks them.
const WITH_DEFAULT: &str = "HOSTNAME PATH PS4 PWD SHELL TERM ZOOBIN ZOOBINDIR ZOOKEEPER_PREFIX";

pub(super) fn is_of_bash(name: &str) -> bool {
    name.starts_with("BASH") || OF_BASH.split(' ').any(|special| special == name)
}

impl From<&str> for ShellValue {
    fn from(text: &str) -> ShellValue {
        ShellValue { text: text.to_owned(), gap: None }
    }
}

impl ShellValue {
    pub(super) fn append(&mut self, more: ShellValue) {
        if more.gap.is_some() && !self.has_gap_that_matters() {
            self.gap = more.gap;
        }
        self.text += &more.text;
    }

    /// An error should name the line of such a gap. The text may still begin with `NAME=`.
    fn has_gap_that_matters(&self) -> bool {
        let value = self.text.split_once('=').filter(|(name, _)| is_name(name.trim_end_matches('+')));
        let mut words = value.map_or(&*self.text, |(_, value)| value).split_ascii_whitespace();
        self.gap.is_some() && words.any(|word| word.contains(GAP) && !is_harmless_option(word))
    }
}

impl Evaluator {
    pub(super) fn arguments(&mut self, words: &[Word]) -> Result<(), Unreadable> {
        words.iter().try_for_each(|word| self.expand(word).map(drop))
    }

    /// An argument of a command; `None` if it vanishes. If bash may make several of it, it begins with a gap.
    /// `is_declared` is for an assignment after `export`, which is not split.
    pub(super) fn argument(&mut self, word: &[Part], is_declared: bool) -> Result<Option<ShellValue>, Unreadable> {
        let value = self.expand(word)?;
        let may_split =
            value.text.contains([' ', '\t', '\n', '*', '?', '[', GAP]) || self.variables.contains_key("IFS");
        let may_multiply = |part: &Part| match part {
            Part::Quoted(_) => false,
            Part::Unquoted(text) if text.contains('{') && (value.text.contains(',') || text.contains("..")) => true,
            _ if is_declared => false,
            Part::Unquoted(text) => text.contains(['*', '?', '[']) && literal(word) != Some("["),
            // In a loop, the next iteration may have another value.
            Part::Variable { is_quoted, modifier, .. } => {
                !self.is_certain() || !is_quoted && (may_split || modifier.is_some() && value.text.is_empty())
            }
            Part::Opaque => true,
        };
        if word.iter().any(may_multiply) {
            let mut unknown = self.unknown();
            // A command that may be split is a program only if its first word is a path.
            unknown.text.extend(value.text.split_whitespace().next());
            return Ok(Some(unknown));
        }
        Ok((!value.text.is_empty() || word.iter().any(|part| matches!(part, Part::Quoted(_)))).then_some(value))
    }

    /// The value of a word that is not split.
    pub(super) fn expand(&mut self, word: &[Part]) -> Result<ShellValue, Unreadable> {
        let mut value = ShellValue::default();
        for (at, part) in word.iter().enumerate() {
            value.append(match part {
                Part::Quoted(text) => text.as_str().into(),
                Part::Unquoted(text) => self.expand_tildes(text, at == 0, is_assignment(word)),
                Part::Variable { name, modifier: None, .. } => self.value(name).unwrap_or_default(),
                Part::Variable { name, modifier: Some(modifier), .. } => self.modified(name, modifier)?,
                Part::Opaque => self.unknown(),
            });
            if value.text.len() > VALUE_BYTES_MAX {
                return Err(self.unreadable("a value of more than 128 KiB"));
            }
        }
        Ok(value)
    }

    fn expand_tildes(&self, text: &str, begins_word: bool, is_assignment: bool) -> ShellValue {
        let mut value = ShellValue::default();
        let start = if !begins_word {
            None
        } else if is_assignment {
            text.find('=').map(|at| at + 1)
        } else {
            Some(0)
        };
        for (at, c) in text.char_indices() {
            if c == '~' && (start == Some(at) || is_assignment && text[..at].ends_with(':')) {
                let home = if text[at..].starts_with("~/") { self.value("HOME") } else { None };
                value.append(home.unwrap_or_else(|| self.unknown()));
            } else {
                value.text.push(c);
            }
        }
        value
    }

    fn modified(&mut self, name: &str, modifier: &Modifier) -> Result<ShellValue, Unreadable> {
        let Modifier { has_colon, operator, word } = modifier;
        let value = self.value(name);
        if !self.is_certain() || value.as_ref().is_some_and(|it| it.gap.is_some() && it.text.chars().all(|c| c == GAP))
        {
            self.conditionally(|shell| {
                shell.expand(word)?;
                if *operator == '=' { shell.assign(name, None) } else { Ok(()) }
            })?;
            return Ok(self.unknown());
        }
        match (operator, value.filter(|value| !has_colon || !value.text.is_empty())) {
            ('+', Some(_)) | ('-', None) => self.expand(word),
            ('+', None) => Ok(ShellValue::default()),
            (_, Some(value)) => Ok(value),
            ('=', None) => {
                let value = self.expand(word)?;
                self.assign(name, Some(value.clone())).map(|()| value)
            }
            (_, None) => Err(self.unreadable(&format!("{name}, which is required but not set"))),
        }
    }

    pub(super) fn value(&self, name: &str) -> Option<ShellValue> {
        let value = self.variables.get(name).and_then(|variable| variable.value.clone());
        let has_default = WITH_DEFAULT.split(' ').any(|it| it == name);
        let may_be_set = has_default || self.has_unread_file && !outlasts_unread_file(name);
        let is_unknown = is_of_bash(name) || value.is_none() && may_be_set;
        let mut value = if is_unknown { self.unknown() } else { value? };
        if let Some(gap) = &mut value.gap {
            gap.variable.get_or_insert_with(|| name.to_owned());
        }
        Some(value)
    }

    pub(super) fn unknown(&self) -> ShellValue {
        ShellValue { text: GAP.into(), gap: Some(Gap { place: self.place(), variable: None }) }
    }
}

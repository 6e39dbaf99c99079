//! Regular expressions in Java's syntax, translated for `regex_lite`.
//!
//! Only the syntax on which both engines agree is translated. The rest is an error, because a different match would
//! silently be a different identity: lookaround, backreferences, possessive quantifiers, nested classes, word
//! boundaries, flags other than a leading `(?i)`, and repeated groups that can be empty or contain a group.
//!
//! Source: `java.util.regex.Pattern` and `Matcher`.

use std::iter::Peekable;
use std::vec;

use regex_lite::{Captures, Regex};

/// Deeper groups are an error.
const DEPTH_MAX: usize = 12;

#[derive(Clone, Debug)]
pub struct JavaRegex {
    part: Regex,
    whole: Regex,
}

impl JavaRegex {
    /// Errors with the reason if the pattern is invalid or not supported.
    pub fn new(pattern: &str) -> Result<JavaRegex, String> {
        let rest = pattern.strip_prefix("(?i)");
        let tokens = tokens(rest.unwrap_or(pattern))?.into_iter().peekable();
        let mut parser = RegexParser { tokens, ignores_case: rest.is_some(), out: String::new() };
        parser.alternatives(0)?;
        if parser.tokens.next().is_some() {
            return Err("a ) has no (".to_owned());
        }
        let build = |pattern: &str| Regex::new(pattern).map_err(|error| error.to_string());
        Ok(JavaRegex { part: build(&parser.out)?, whole: build(&format!("^(?:{})$", parser.out))? })
    }

    /// `Matcher.matches`.
    pub fn matches(&self, text: &str) -> Result<bool, String> {
        check_text(text)?;
        Ok(self.whole.is_match(text))
    }

    /// `Matcher.replaceFirst`, or with `all`, `replaceAll`. As there, an invalid replacement is an error only if there
    /// is a match.
    pub fn replace(&self, text: &str, replacement: &str, all: bool) -> Result<String, String> {
        check_text(text)?;
        let mut result = String::new();
        let mut copied = 0;
        let mut from = 0;
        // Unlike `Regex::replace_all`, Java also finds an empty match directly after another match.
        while let Some(groups) = self.part.captures_at(text, from) {
            let found = groups.get(0).expect("group 0 is the match");
            result.push_str(&text[copied..found.start()]);
            expand(replacement, &groups, &mut result)?;
            copied = found.end();
            from = found.end();
            match text[from..].chars().next() {
                _ if !all => break,
                _ if !found.is_empty() => {}
                Some(next) => from += next.len_utf8(),
                None => break,
            }
        }
        Ok(result + &text[copied..])
    }
}

/// Refuses the characters for which Java has special rules: line terminators, and surrogate pairs.
fn check_text(text: &str) -> Result<(), String> {
    match text.chars().find(|c| matches!(c, '\n' | '\r' | '\u{85}' | '\u{2028}' | '\u{2029}' | '\u{10000}'..)) {
        Some(c) => Err(format!("the character {} is not supported", c.escape_unicode())),
        None => Ok(()),
    }
}

/// Appends a replacement, with `$1` for a group and `\` before a literal character.
fn expand(replacement: &str, groups: &Captures<'_>, out: &mut String) -> Result<(), String> {
    let invalid = || format!("the replacement {replacement} is invalid");
    let digit = |c: &char| c.to_digit(10).map(|digit| digit as usize);
    let mut chars = replacement.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '\\' => out.push(chars.next().ok_or_else(invalid)?),
            '$' => {
                let mut group =
                    chars.next().as_ref().and_then(digit).filter(|it| *it < groups.len()).ok_or_else(invalid)?;
                while let Some(longer) = chars.peek().and_then(digit).map(|it| 10 * group + it)
                    && longer < groups.len()
                {
                    group = longer;
                    chars.next();
                }
                out.push_str(groups.get(group).map_or("", |found| found.as_str()));
            }
            c => out.push(c),
        }
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RegexToken {
    /// A character that may be an operator.
    Plain(char),
    /// A character that is escaped or quoted.
    Literal(char),
    /// A predefined class, in a syntax that is valid between brackets.
    Class(&'static str),
    /// `^` or `$`, written as an escape.
    Anchor(char),
}

fn tokens(pattern: &str) -> Result<Vec<RegexToken>, String> {
    const ESCAPES: [(&str, RegexToken); 15] = [
        ("d", RegexToken::Class(r"\d")),
        ("D", RegexToken::Class(r"\D")),
        ("s", RegexToken::Class(r"\s")),
        ("S", RegexToken::Class(r"\S")),
        ("w", RegexToken::Class(r"\w")),
        ("W", RegexToken::Class(r"\W")),
        ("p{Alnum}", RegexToken::Class("[:alnum:]")),
        ("p{Alpha}", RegexToken::Class("[:alpha:]")),
        ("p{Digit}", RegexToken::Class("[:digit:]")),
        ("p{Lower}", RegexToken::Class("[:lower:]")),
        ("p{Upper}", RegexToken::Class("[:upper:]")),
        ("t", RegexToken::Literal('\t')),
        ("A", RegexToken::Anchor('^')),
        ("z", RegexToken::Anchor('$')),
        ("Z", RegexToken::Anchor('$')),
    ];
    let mut tokens = Vec::new();
    let mut rest = pattern;
    while let Some((plain, escaped)) = rest.split_once('\\') {
        tokens.extend(plain.chars().map(RegexToken::Plain));
        let first = escaped.chars().next().ok_or("it ends with a backslash")?;
        rest = &escaped[first.len_utf8()..];
        if first == 'Q' {
            let (quoted, after) = rest.split_once("\\E").unwrap_or((rest, ""));
            tokens.extend(quoted.chars().map(RegexToken::Literal));
            rest = after;
        } else if first.is_ascii_alphanumeric() {
            let known = ESCAPES.iter().find(|(name, _)| escaped.starts_with(name));
            let (name, token) = known.ok_or_else(|| format!("\\{first} is not supported here"))?;
            tokens.push(*token);
            rest = &escaped[name.len()..];
        } else {
            tokens.push(RegexToken::Literal(first));
        }
    }
    tokens.extend(rest.chars().map(RegexToken::Plain));
    Ok(tokens)
}

/// What decides whether a part of a pattern may be repeated.
#[derive(Clone, Copy, Default)]
struct Shape {
    can_be_empty: bool,
    has_group: bool,
}

struct RegexParser {
    tokens: Peekable<vec::IntoIter<RegexToken>>,
    /// `(?i)`. The flag of `regex_lite` is not used, because it folds only a part of a range with both cases.
    ignores_case: bool,
    out: String,
}

impl RegexParser {
    fn take(&mut self, operator: char) -> bool {
        self.tokens.next_if_eq(&RegexToken::Plain(operator)).is_some()
    }

    /// Like [`RegexParser::take`], for an operator that needs no translation.
    fn copy(&mut self, operator: char) -> bool {
        let is_there = self.take(operator);
        if is_there {
            self.out.push(operator);
        }
        is_there
    }

    /// Appends a range of characters to an open class.
    fn put_range(&mut self, first: char, last: char) {
        let escaped = |c: char| format!("\\x{{{:x}}}", u32::from(c));
        self.out.push_str(&format!("{}-{}", escaped(first), escaped(last)));
        if self.ignores_case {
            for letter in ('A'..='Z').chain('a'..='z').filter(|letter| (first..=last).contains(letter)) {
                self.out.extend([letter.to_ascii_lowercase(), letter.to_ascii_uppercase()]);
            }
        }
    }

    /// Appends a predefined class to an open class.
    fn put_class(&mut self, class: &str) {
        let has_one_case = matches!(class, "[:lower:]" | "[:upper:]");
        self.out.push_str(if has_one_case && self.ignores_case { "[:alpha:]" } else { class });
    }

    /// Translates up to a `)` or the end.
    fn alternatives(&mut self, depth: usize) -> Result<Shape, String> {
        let mut shape = Shape::default();
        loop {
            let mut can_be_empty = true;
            while let Some(token) = self.tokens.next_if(|token| !matches!(token, RegexToken::Plain('|' | ')'))) {
                let piece = self.piece(token, depth)?;
                can_be_empty &= piece.can_be_empty;
                shape.has_group |= piece.has_group;
            }
            shape.can_be_empty |= can_be_empty;
            if !self.copy('|') {
                return Ok(shape);
            }
        }
    }

    /// Translates an atom that begins with `token`, and its quantifier.
    fn piece(&mut self, token: RegexToken, depth: usize) -> Result<Shape, String> {
        let mut inner = Shape::default();
        let mut is_group = false;
        match token {
            RegexToken::Plain(anchor @ ('^' | '$')) | RegexToken::Anchor(anchor) => {
                self.out.push(anchor);
                return Ok(Shape { can_be_empty: true, has_group: false });
            }
            RegexToken::Plain(c @ ('*' | '+' | '?' | '{')) => {
                return Err(format!("{c} is invalid or not supported here"));
            }
            RegexToken::Plain('(') if depth == DEPTH_MAX => return Err("its groups are nested too deeply".to_owned()),
            RegexToken::Plain('(') => {
                self.out.push('(');
                is_group = !self.copy('?');
                if !is_group && !self.copy(':') {
                    return Err("(? is supported only as (?: and as a leading (?i)".to_owned());
                }
                inner = self.alternatives(depth + 1)?;
                if !self.copy(')') {
                    return Err("a ( has no )".to_owned());
                }
            }
            RegexToken::Plain('[') => self.class()?,
            RegexToken::Plain('.') => self.out.push('.'),
            RegexToken::Plain(c) | RegexToken::Literal(c) => {
                self.out.push('[');
                self.put_range(c, c);
                self.out.push(']');
            }
            RegexToken::Class(class) => {
                self.out.push('[');
                self.put_class(class);
                self.out.push(']');
            }
        }
        let mut shape = Shape { has_group: inner.has_group || is_group, ..inner };
        if self.copy('?') {
            shape.can_be_empty = true;
        } else {
            let Some(least) = self.repetition()? else { return Ok(shape) };
            if inner.can_be_empty || inner.has_group {
                return Err("a repeated group that can be empty or contains a group is not supported".to_owned());
            }
            shape.can_be_empty = least == 0;
        }
        // It makes the quantifier lazy.
        self.copy('?');
        Ok(shape)
    }

    /// Translates `*`, `+` or `{n,m}`, and returns its least count.
    fn repetition(&mut self) -> Result<Option<u32>, String> {
        if self.copy('*') {
            return Ok(Some(0));
        }
        if self.copy('+') {
            return Ok(Some(1));
        }
        if !self.copy('{') {
            return Ok(None);
        }
        let mut counts = String::new();
        while let Some(RegexToken::Plain(c)) =
            self.tokens.next_if(|token| matches!(token, RegexToken::Plain('0'..='9' | ',')))
        {
            counts.push(c);
        }
        // `regex_lite` would drop the groups of such a piece.
        if counts.rsplit(',').next().and_then(|most| most.parse::<u32>().ok()) == Some(0) {
            return Err("a repetition of 0 times is not supported".to_owned());
        }
        self.out.push_str(&counts);
        let least = counts.split(',').next().and_then(|least| least.parse().ok());
        if least.is_none() || !self.copy('}') {
            return Err("a { begins no valid repetition".to_owned());
        }
        Ok(least)
    }

    /// Translates a class after its `[`.
    fn class(&mut self) -> Result<(), String> {
        self.out.push('[');
        self.copy('^');
        let mut is_first = true;
        loop {
            match self.tokens.next().ok_or("a [ has no ]")? {
                RegexToken::Plain(']') if !is_first => break,
                RegexToken::Plain('&') if self.take('&') => return Err("&& in a class is not supported".to_owned()),
                RegexToken::Class(class) => self.put_class(class),
                token => {
                    let mut last = token;
                    let mut ahead = self.tokens.clone();
                    if ahead.next() == Some(RegexToken::Plain('-'))
                        && let Some(end) = ahead.next().filter(|end| *end != RegexToken::Plain(']'))
                    {
                        self.tokens = ahead;
                        last = end;
                    }
                    self.put_range(member(token)?, member(last)?);
                }
            }
            is_first = false;
        }
        self.out.push(']');
        Ok(())
    }
}

/// A single character of a class, or an end of a range.
fn member(token: RegexToken) -> Result<char, String> {
    match token {
        RegexToken::Plain('[') => Err("a class in a class is not supported".to_owned()),
        RegexToken::Plain(c) | RegexToken::Literal(c) => Ok(c),
        RegexToken::Class(_) | RegexToken::Anchor(_) => Err("a class has an invalid escape".to_owned()),
    }
}

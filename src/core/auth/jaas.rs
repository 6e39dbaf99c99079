//! JAAS files: the login settings of a process, in the syntax of Java's `java.security.auth.login.config`.
//!
//! ```text
//! Server {
//!     org.apache.zookeeper.server.auth.DigestLoginModule required
//!     user_bob="secret";
//! };
//! ```
//!
//! Accepts what Java 17 accepts, because other programs use the same file. Any error makes the whole file invalid.
//!
//! Source: `sun.security.provider.ConfigFile`, `java.io.StreamTokenizer`.

use std::collections::BTreeMap;
use std::fmt;
use std::iter::Peekable;
use std::str::Chars;

/// The sections of a file by name.
pub type Sections = BTreeMap<String, Vec<Module>>;

#[derive(Clone, PartialEq, Eq)]
pub struct Module {
    pub class: String,
    /// Its flag is `optional` or `sufficient`: if its login fails, the section's other modules decide.
    pub may_fail: bool,
    /// Includes passwords.
    pub options: BTreeMap<String, String>,
}

/// Leaves out the values, which may be passwords.
impl fmt::Debug for Module {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Module").field("class", &self.class).field("options", &self.options.keys()).finish()
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SyntaxError {
    /// Counted from 1.
    pub line: u32,
    /// Never contains the value of an option.
    pub what: String,
}

/// Parses a file. `property` returns the Java properties that values may name as `${name}`.
pub fn parse(text: &str, property: &dyn Fn(&str) -> Option<String>) -> Result<Sections, SyntaxError> {
    let mut parser = Parser { tokens: Tokens::new(text), property };
    let mut sections = Sections::new();
    while parser.tokens.peek() != &Token::End {
        let line = parser.tokens.line;
        let name = parser.text("the name of a section")?;
        let modules = parser.section()?;
        if sections.insert(name.clone(), modules).is_some() {
            return Err(SyntaxError { line, what: format!("a second section {name}") });
        }
    }
    // For Java, a section without modules does not exist.
    sections.retain(|_, modules| !modules.is_empty());
    Ok(sections)
}

/// The flag after the class of a module. It says how several modules work together.
const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

struct Parser<'a> {
    tokens: Tokens<'a>,
    property: &'a dyn Fn(&str) -> Option<String>,
}

impl Parser<'_> {
    fn section(&mut self) -> Result<Vec<Module>, SyntaxError> {
        let mut modules = Vec::new();
        self.symbol('{')?;
        while !self.tokens.take_if('}') {
            modules.push(self.module()?);
        }
        self.symbol(';')?;
        Ok(modules)
    }

    fn module(&mut self) -> Result<Module, SyntaxError> {
        let class = self.text("the class of a login module")?;
        let flag = self.text("required, requisite, sufficient or optional")?;
        if !FLAGS.iter().any(|known| known.eq_ignore_ascii_case(&flag)) {
            return Err(
                self.error(format!("{flag} stands where required, requisite, sufficient or optional is expected"))
            );
        }
        let mut options = BTreeMap::new();
        while !self.tokens.take_if(';') {
            let key = self.text("the name of an option or ;")?;
            self.symbol('=')?;
            let value = self.text("a value, in double quotes unless it begins with a letter,")?;
            let value = self.expand(&value)?;
            options.insert(key, value);
        }
        let may_fail = ["sufficient", "optional"].iter().any(|known| known.eq_ignore_ascii_case(&flag));
        Ok(Module { class, may_fail, options })
    }

    fn text(&mut self, expected: &str) -> Result<String, SyntaxError> {
        match self.tokens.peek() {
            Token::Text(_) => {
                let Token::Text(text) = self.tokens.take() else { unreachable!("looked at just now") };
                Ok(text)
            }
            found => Err(self.error(format!("{expected} is expected, not {found}"))),
        }
    }

    fn symbol(&mut self, expected: char) -> Result<(), SyntaxError> {
        if self.tokens.take_if(expected) {
            return Ok(());
        }
        let found = self.tokens.peek();
        Err(self.error(format!("{expected} is expected, not {found}")))
    }

    fn error(&self, what: String) -> SyntaxError {
        SyntaxError { line: self.tokens.line, what }
    }

    /// Replaces `${name}` by the property. `${{…}}` and an unclosed `${` stay unchanged.
    fn expand(&self, value: &str) -> Result<String, SyntaxError> {
        let mut expanded = String::new();
        let mut rest = value;
        while let Some((before, behind)) = rest.split_once("${") {
            expanded.push_str(before);
            let closing = if behind.starts_with('{') { "}}" } else { "}" };
            let Some((name, after)) = behind.split_once(closing) else {
                expanded.push_str(&rest[before.len()..]);
                return Ok(expanded);
            };
            match name {
                _ if closing == "}}" => expanded.push_str(&rest[before.len()..rest.len() - after.len()]),
                "/" => expanded.push('/'),
                name => match (self.property)(name) {
                    Some(value) => expanded.push_str(&value),
                    None => return Err(self.error(format!("unable to expand property {name}"))),
                },
            }
            rest = after;
        }
        expanded.push_str(rest);
        if expanded.is_empty() && !value.is_empty() {
            return Err(self.error(format!("system property {value} expanded to empty value")));
        }
        Ok(expanded)
    }
}

#[derive(PartialEq, Eq)]
enum Token {
    /// A bare word, or the text between quotes.
    Text(String),
    /// Any other character. Some have a meaning, the others are errors.
    Symbol(char),
    End,
}

/// Leaves out the text, which may be a password.
impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Token::Text(_) => f.write_str("a word"),
            Token::Symbol(symbol) if symbol.is_control() => f.write_str("a control character"),
            Token::Symbol(symbol) => write!(f, "{symbol}"),
            Token::End => f.write_str("the end of the file"),
        }
    }
}

struct Tokens<'a> {
    chars: Peekable<Chars<'a>>,
    next: Token,
    /// The line of `next`.
    line: u32,
}

impl Tokens<'_> {
    fn new(text: &str) -> Tokens<'_> {
        let chars = text.trim_start_matches('\u{feff}').chars().peekable();
        let mut tokens = Tokens { chars, next: Token::End, line: 1 };
        tokens.take();
        tokens
    }

    fn peek(&self) -> &Token {
        &self.next
    }

    fn take(&mut self) -> Token {
        let next = self.read();
        std::mem::replace(&mut self.next, next)
    }

    fn take_if(&mut self, symbol: char) -> bool {
        let found = self.next == Token::Symbol(symbol);
        if found {
            self.take();
        }
        found
    }

    fn read(&mut self) -> Token {
        while let Some(c) = self.chars.next() {
            match c {
                '\n' | '\r' => self.count_line(c),
                '\0'..=' ' => {}
                '/' => self.skip_comment(),
                '"' => return Token::Text(self.quoted()),
                c if is_word(c) && !begins_number(c) => {
                    let mut word = String::from(c);
                    while let Some(c) = self.chars.next_if(|c| is_word(*c)) {
                        word.push(c);
                    }
                    return Token::Text(word);
                }
                c => return Token::Symbol(c),
            }
        }
        Token::End
    }

    /// Called after the character `c`. A line ends with LF, CRLF or CR.
    fn count_line(&mut self, c: char) {
        self.line += u32::from(c == '\n' || c == '\r' && self.chars.peek() != Some(&'\n'));
    }

    /// Called after a `/`. If neither `/` nor `*` follows, the comment also goes to the end of the line.
    fn skip_comment(&mut self) {
        if self.chars.next_if_eq(&'*').is_none() {
            while self.chars.next_if(|c| !matches!(c, '\n' | '\r')).is_some() {}
            return;
        }
        let mut last = ' ';
        while let Some(c) = self.chars.next() {
            self.count_line(c);
            if (last, c) == ('*', '/') {
                return;
            }
            last = c;
        }
    }

    /// Called after the opening quote. The end of the line also ends the text.
    fn quoted(&mut self) -> String {
        let mut text = String::new();
        while let Some(c) = self.chars.next_if(|c| !matches!(c, '\n' | '\r')) {
            match c {
                '"' => break,
                '\\' => text.extend(self.escaped()),
                c => text.push(c),
            }
        }
        text
    }

    /// Called after a backslash. The escapes are those of Java's source, except for `\u`.
    fn escaped(&mut self) -> Option<char> {
        let first = self.chars.next()?;
        self.line += u32::from(first == '\n');
        Some(match first {
            '0'..='7' => {
                let mut code = first.to_digit(8)?;
                for _ in 0..if first <= '3' { 2 } else { 1 } {
                    let Some(digit) = self.chars.next_if(|c| c.is_digit(8)) else { break };
                    code = code * 8 + digit.to_digit(8)?;
                }
                char::from_u32(code)?
            }
            'a' => '\u{7}',
            'b' => '\u{8}',
            'f' => '\u{c}',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\u{b}',
            other => other,
        })
    }
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '$' | '*' | '-' | '.') || c >= '\u{a0}'
}

/// Java reads a number here, which is not a word.
fn begins_number(c: char) -> bool {
    matches!(c, '0'..='9' | '-' | '.')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the modules of section `S`, or the error, with the result of Java 17.0.15 for the same text.
    #[track_caller]
    fn check(text: &str, expected: &str) {
        let property = |name: &str| match name {
            "a" => Some("v1".to_owned()),
            "empty" => Some(String::new()),
            _ => None,
        };
        let found = match parse(text, &property) {
            Ok(sections) => match sections.get("S") {
                Some(modules) => modules
                    .iter()
                    .map(|Module { class, options, .. }| format!("{class} {options:?}"))
                    .collect::<Vec<_>>()
                    .join(" "),
                None => "none".to_owned(),
            },
            Err(SyntaxError { line, what }) => format!("{line}: {what}"),
        };
        assert_eq!(found, expected, "{text}");
    }

    /// Like [`check`], for the options of a module `C`.
    #[track_caller]
    fn check_options(options: &str, expected: &str) {
        let text = format!("S {{ C required {options}; }};");
        match expected.strip_prefix("1: ") {
            Some(_) => check(&text, expected),
            None => check(&text, &format!("C {{{expected}}}")),
        }
    }

    #[test]
    fn comments() {
        check("// c\r\n/* x\n y */ S { C required; }; / also\n// end", "C {}");
        check("// c\rS { C required; };\r", "C {}");
        check("// c\r/* x\r y\r\n */\r\n#", "5: the name of a section is expected, not #");
        check("S { C required; }; /* open", "C {}");
        check("# c\nS { C required; };", "1: the name of a section is expected, not #");
    }

    #[test]
    fn values() {
        check_options(
            r#"a="x\"y\\z\tw\101\q" b=true c=x1.y-z_1"#,
            r#""a": "x\"y\\z\twAq", "b": "true", "c": "x1.y-z_1""#,
        );
        check_options(r#"a="\477\8""#, r#""a": "'78""#);
        check_options(r#"a="x"b="y""#, r#""a": "x", "b": "y""#);
        check_options("a='1'", "1: a value, in double quotes unless it begins with a letter, is expected, not '");
        check_options("a=5", "1: a value, in double quotes unless it begins with a letter, is expected, not 5");
        check_options("a=x:y", "1: the name of an option or ; is expected, not :");
        check("S { C required a=\"one\ntwo\"; };", "2: = is expected, not a word");
        check("S { C required a=\"one\n; };", r#"C {"a": "one"}"#);
        check_options("a=x a=y", r#""a": "y""#);
    }

    #[test]
    fn names_of_options() {
        check_options(r#"a.b-c_d*e$f="1" jürg="2""#, r#""a.b-c_d*e$f": "1", "jürg": "2""#);
        check_options(r#""user_a@b"="1""#, r#""user_a@b": "1""#);
        check_options(r#"a@b="1""#, "1: = is expected, not @");
        check("S { C required a/b=\"1\"; };", "1: = is expected, not the end of the file");
    }

    #[test]
    fn properties() {
        check_options(r#"a="${a}x ${a}" b="${nope""#, r#""a": "v1x v1", "b": "${nope""#);
        check_options(r#"a="pa$$w{rd}" b="${{x}}y${/}""#, r#""a": "pa$$w{rd}", "b": "${{x}}y/""#);
        check_options(r#"a="${b}""#, "1: unable to expand property b");
        check_options(r#"a="${empty}""#, "1: system property ${empty} expanded to empty value");
        check_options(r#"a="""#, r#""a": """#);
    }

    #[test]
    fn flags() {
        check("S { C REQUIRED; D Optional; E sufficient; F requisite; };", "C {} D {} E {} F {}");
        let other = "stands where required, requisite, sufficient or optional is expected";
        check("S { C other; };", &format!("1: other {other}"));
        check("S { C a=b; };", &format!("1: a {other}"));
    }

    #[test]
    fn ends() {
        check("S{C required a=b;};", r#"C {"a": "b"}"#);
        check("S { C required a=b };", "1: the name of an option or ; is expected, not }");
        check("S { C required a=b; }", "1: ; is expected, not the end of the file");
    }

    #[test]
    fn sections() {
        check("\u{feff}S { C required; }; T { D required; };", "C {}");
        check("\"S\" { \"C\" \"required\"; };", "C {}");
        check("T { C required; };", "none");
        check("S { };", "none");
        check("", "none");
        check("S { C required; };\nS { C required; };", "2: a second section S");
        check(
            "S { C required; };\nT { C bad; };",
            "2: bad stands where required, requisite, sufficient or optional is expected",
        );
    }

    #[test]
    fn a_printed_module_has_no_password() {
        let sections = parse("S { C required user_bob=secret; };", &|_| None).unwrap();
        assert_eq!(format!("{sections:?}"), r#"{"S": [Module { class: "C", options: ["user_bob"] }]}"#);
    }
}

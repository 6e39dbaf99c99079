//! Escapes control characters in text from clients, which could otherwise control the operator's terminal or forge
//! lines. They become `\uXXXX`, so JSON stays valid and keeps its meaning.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Whether the character controls a terminal. That includes those that reverse the direction of the following text.
pub fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// For a name or an id, which must stay on its line.
pub fn one_line(text: &str) -> Cow<'_, str> {
    escaped(text, |_| false)
}

/// For any text. Keeps tabs and line ends.
pub fn printable(text: &str) -> Cow<'_, str> {
    escaped(text, |rest| rest.starts_with(['\n', '\t']) || rest.starts_with("\r\n"))
}

/// One word for a POSIX shell, in a command that the reader can paste.
pub fn shell_word(text: &str) -> Cow<'_, str> {
    if !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "%+,-./:=@_".contains(c)) {
        return text.into();
    }
    let mut word = String::from("'");
    for c in text.chars() {
        match c {
            '\'' => word.push_str(r"'\''"),
            // Command substitution would drop a line feed.
            c if is_control(c) && c != '\n' => {
                let octal: String = c.to_string().bytes().map(|byte| format!("\\{byte:03o}")).collect();
                write!(word, r#"'"$(printf '{octal}')"'"#).expect("a string takes any text");
            }
            c => word.push(c),
        }
    }
    (word + "'").into()
}

/// `keeps` gets the text from a control character on.
fn escaped(text: &str, keeps: impl Fn(&str) -> bool) -> Cow<'_, str> {
    if !text.contains(is_control) {
        return text.into();
    }
    let mut result = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        if is_control(c) && !keeps(&text[at..]) {
            write!(result, "\\u{:04x}", u32::from(c)).expect("a string takes any text");
        } else {
            result.push(c);
        }
    }
    result.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_a_word_back() {
        for text in ["/a/b.cfg", "", "it's $HOME `x` \\ \"*\" !", "é\x1b[2J\u{202e}\n"] {
            let word = shell_word(text);
            assert_eq!(printable(&word), word);
            let output = std::process::Command::new("sh").args(["-c", &format!("printf %s. {word}")]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("{text}."));
        }
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(printable("é\x1b[2J\u{9b}\ra\tb\r\n"), "é\\u001b[2J\\u009b\\u000da\tb\r\n");
        assert_eq!(one_line("a\nb\u{202e}"), "a\\u000ab\\u202e");
    }
}

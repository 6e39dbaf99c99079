//! `security.auth_to_local`: the rules that turn a principal into a short name.
//!
//! ```text
//! RULE:[2:$1@$0](nn@EXAMPLE.COM)s/.*/hdfs/ DEFAULT
//! ```
//!
//! This rule applies to principals of two components. It formats `nn/host@EXAMPLE.COM` as `nn@EXAMPLE.COM`, and if
//! that matches the pattern, it substitutes `hdfs`. The first rule that applies gives the result.
//!
//! Source: `org.apache.zookeeper.server.auth.KerberosName`.

use std::str::FromStr;

use super::java_regex::JavaRegex;

/// By default, the single rule `DEFAULT`.
#[derive(Clone, Debug)]
pub struct AuthToLocal(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    /// The first component of a principal of the default realm.
    Default,
    Custom {
        components: usize,
        format: String,
        filter: Option<JavaRegex>,
        substitution: Option<Box<Substitution>>,
    },
}

#[derive(Clone, Debug)]
struct Substitution {
    pattern: JavaRegex,
    replacement: String,
    is_global: bool,
}

impl Default for AuthToLocal {
    fn default() -> AuthToLocal {
        AuthToLocal(vec![Rule::Default])
    }
}

impl FromStr for AuthToLocal {
    type Err = String;

    fn from_str(text: &str) -> Result<AuthToLocal, String> {
        let mut rules = Vec::new();
        let mut rest = text.trim_matches(|c| c <= ' ');
        while !rest.is_empty() {
            rules.push(Rule::take(&mut rest)?);
            rest = rest.trim_start_matches([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
        }
        Ok(AuthToLocal(rules))
    }
}

impl AuthToLocal {
    /// Whether there is a rule `DEFAULT`.
    pub(super) fn has_default(&self) -> bool {
        self.0.iter().any(|rule| matches!(rule, Rule::Default))
    }

    /// Whether a rule `DEFAULT` takes precedence over another rule.
    pub(super) fn has_rule_after_default(&self) -> bool {
        self.0.iter().skip_while(|rule| !matches!(rule, Rule::Default)).any(|rule| !matches!(rule, Rule::Default))
    }

    /// The short name for the realm and the components in `parts`. `None` if the principal stays as it is. Errors with
    /// the reason where Apache fails the login.
    pub(super) fn short_name(&self, parts: &[&str], default_realm: &str) -> Result<Option<String>, String> {
        for rule in &self.0 {
            let short = match rule {
                Rule::Default if parts[0] == default_realm => parts[1].to_owned(),
                Rule::Custom { components, format, filter, substitution } if components + 1 == parts.len() => {
                    let Some(text) = formatted(format, parts)? else { return Ok(None) };
                    if !filter.as_ref().map_or(Ok(true), |filter| filter.matches(&text))? {
                        continue;
                    }
                    match substitution {
                        Some(it) => it.pattern.replace(&text, &it.replacement, it.is_global)?,
                        None => text,
                    }
                }
                _ => continue,
            };
            return Ok(Some(short).filter(|short| !short.contains(['/', '@'])));
        }
        Ok(None)
    }
}

/// Replaces `$0` by the realm, and `$1` and `$2` by components. Apache has two results for other numbers: an exception
/// for the first one that is too large, and otherwise no short name.
fn formatted(format: &str, parts: &[&str]) -> Result<Option<String>, String> {
    let mut pieces = format.split('$');
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let rest = piece.trim_start_matches(|c: char| c.is_ascii_digit());
        match piece[..piece.len() - rest.len()].parse::<usize>() {
            Ok(index) if index < parts.len() => text.extend([parts[index], rest]),
            Ok(index) if index == parts.len() => return Err(format!("the principal has no component ${index}")),
            _ => return Ok(None),
        }
    }
    Ok(Some(text))
}

impl Rule {
    /// Removes the first rule from `rest`.
    fn take(rest: &mut &str) -> Result<Rule, String> {
        let text = *rest;
        if let Some(after) = text.strip_prefix("DEFAULT") {
            *rest = after;
            return Ok(Rule::Default);
        }
        let invalid = || format!("Invalid rule: {text}");
        let (count, format) = enclosed(rest, "RULE:[", ']').and_then(|it| it.split_once(':')).ok_or_else(invalid)?;
        if count.starts_with(['+', '-']) {
            return Err(invalid());
        }
        let count = count.parse::<i32>().map_err(|_| invalid())?;
        let compile = |pattern| JavaRegex::new(pattern).map_err(|why| format!("in the pattern {pattern}, {why}"));
        let filter = enclosed(rest, "(", ')').map(compile).transpose()?;
        let substitution = match enclosed(rest, "s/", '/') {
            Some(pattern) => Some(Box::new(Substitution {
                pattern: compile(pattern)?,
                replacement: enclosed(rest, "", '/').ok_or_else(invalid)?.to_owned(),
                is_global: rest.strip_prefix('g').map(|after| *rest = after).is_some(),
            })),
            None => None,
        };
        Ok(Rule::Custom { components: count as usize, format: format.to_owned(), filter, substitution })
    }
}

/// If `rest` begins with `open`, removes it up to the first `close`, and returns the text between them.
fn enclosed<'a>(rest: &mut &'a str, open: &str, close: char) -> Option<&'a str> {
    let (inside, after) = rest.strip_prefix(open)?.split_once(close)?;
    *rest = after;
    Some(inside)
}

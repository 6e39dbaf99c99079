//! Warns about settings in `logback.xml`, which Apache's server reads and this server ignores. Without the warning, a
//! log shipper that reads the log file, or an alert on a level, would stop working unnoticed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use super::error::{KeyLocation, Warning};

/// A warning if the `logback.xml` beside `config` writes to a file, or sets another level than INFO. Apache's own file
/// does neither.
pub(super) fn warning(config: &Path) -> Option<Warning> {
    let path = config.with_file_name("logback.xml");
    let text = fs::read_to_string(&path).ok()?;
    is_special(&text).then(|| {
        let what = "has no effect: this server logs to standard output, and ringkeeper.logLevel sets the level";
        Warning::new(KeyLocation::File(path), what)
    })
}

fn is_special(text: &str) -> bool {
    let tags = tags(text);
    let named = |kind: &str| tags.iter().copied().filter(move |tag| name(tag) == kind).collect::<Vec<_>>();
    let properties: BTreeMap<&str, &str> =
        named("property").iter().filter_map(|tag| Some((attribute(tag, "name")?, attribute(tag, "value")?))).collect();
    let files: BTreeSet<&str> = named("appender")
        .iter()
        .filter(|tag| attribute(tag, "class").is_some_and(|class| class.ends_with("FileAppender")))
        .filter_map(|tag| attribute(tag, "name"))
        .collect();
    // The audit log has its own keys.
    let mut is_audit = false;
    tags.iter().any(|tag| match name(tag) {
        "root" | "logger" => {
            is_audit = attribute(tag, "name").is_some_and(|name| name.contains(".audit."));
            let level = attribute(tag, "level").unwrap_or_default();
            let variable = level.strip_prefix("${").and_then(|level| level.strip_suffix('}'));
            let level = variable.map_or(level, |variable| properties.get(variable).copied().unwrap_or_default());
            !is_audit && !level.is_empty() && !level.eq_ignore_ascii_case("info")
        }
        "appender-ref" => !is_audit && attribute(tag, "ref").is_some_and(|appender| files.contains(appender)),
        _ => false,
    })
}

/// The text of each tag of an XML file, without comments.
fn tags(text: &str) -> Vec<&str> {
    let mut tags = Vec::new();
    let mut rest = text;
    while let Some((_, tag)) = rest.split_once('<') {
        let end = if tag.starts_with("!--") { "-->" } else { ">" };
        let Some((tag, after)) = tag.split_once(end) else { break };
        if end == ">" {
            tags.push(tag);
        }
        rest = after;
    }
    tags
}

fn name(tag: &str) -> &str {
    tag.split(|c: char| c.is_ascii_whitespace() || c == '/').next().unwrap_or_default()
}

fn attribute<'a>(tag: &'a str, name: &str) -> Option<&'a str> {
    let mut rest = tag;
    loop {
        let (before, after) = rest.split_once('=')?;
        let value = after.trim_start();
        let quote = value.chars().next().filter(|c| matches!(c, '"' | '\''))?;
        let (value, after) = value[1..].split_once(quote)?;
        if before.split_ascii_whitespace().next_back() == Some(name) {
            return Some(value);
        }
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_that_would_change_the_log_is_special() {
        let console = r#"<appender name="C" class="ch.qos.logback.core.ConsoleAppender"/>"#;
        let file =
            r#"<appender name = 'F' class="ch.qos.logback.core.rolling.RollingFileAppender"><file>a</file></appender>"#;
        let audit = r#"<logger name="org.apache.zookeeper.audit.Slf4jAuditLogger" level="ALL"><appender-ref ref="F"/></logger>"#;
        let root = |level: &str, appender: &str| {
            format!("<root level=\"{level}\">\n<appender-ref ref=\"{appender}\" /></root>")
        };
        for (text, expected) in [
            (format!("{console}<!--{file}-->{}", root("INFO", "C")), false),
            (format!("{console}{file}{audit}{}", root("info", "C")), false),
            (format!("{file}{}", root("INFO", "F")), true),
            (root("WARN", "C"), true),
            (format!("<property name=\"l\" value=\"DEBUG\"/>{}", root("${l}", "C")), true),
            (format!("<property name=\"l\" value=\"INFO\"/>{}", root("${l}", "C")), false),
            (format!("<logger name=\"org.apache.zookeeper\" level=\"DEBUG\"/>{}", root("INFO", "C")), true),
            ("<root level=\"WARN".to_owned(), false),
        ] {
            assert_eq!(is_special(&text), expected, "{text}");
        }
    }
}

//! The default realm in a `krb5.conf`, as Java reads it. Identities depend on it, so MIT's library must not decide: it
//! has other rules for quotes, comments and includes.
//!
//! Source: `sun.security.krb5.Config` and `Realm`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Most files that one `krb5.conf` may consist of. More are an error.
const FILES_MAX: usize = 256;

/// A line without the blanks around it.
struct Line {
    text: String,
    /// File and number, for messages.
    place: String,
    /// The files of an `includedir` by which it was included.
    entries: Vec<PathBuf>,
}

/// `None` if there is no such file, or it names no default realm. Errors with the reason if Java cannot read the file,
/// or if its result cannot be known.
pub fn default_realm(file: &Path) -> Result<Option<String>, String> {
    let mut lines = Vec::new();
    if file.try_exists().map_err(|error| unreadable(file, &error))? {
        let file = std::path::absolute(file).map_err(|error| unreadable(file, &error))?;
        read(&file, &[], &mut BTreeSet::new(), &mut lines)?;
    }
    let lines = join_braces(lines);
    let defaults = libdefaults(&lines)?;
    let named = |wanted: &'static str| defaults.iter().filter(move |it| it.key == wanted);
    let Some(first) = named("default_realm").next() else {
        let flag = |key| match &*named(key).next()?.value.to_ascii_lowercase() {
            "yes" | "true" => Some(true),
            "no" | "false" => Some(false),
            _ => None,
        };
        return match flag("dns_lookup_realm").or_else(|| flag("dns_fallback")) {
            Some(true) => Err(format!("{} leaves the default realm to DNS, which is not supported", file.display())),
            _ => Ok(None),
        };
    };
    let realm = first.value;
    let place = &first.line.place;
    if realm.is_empty() || realm == "{" || realm.contains(['/', '\0']) {
        return Err(format!("{place}: {realm:?} is not a realm"));
    }
    // Older versions of Java read a directory in the order of the file system.
    let is_sibling = |line: &Line| {
        let mut pairs = line.entries.iter().zip(&first.line.entries);
        pairs.any(|(one, other)| one != other && one.parent() == other.parent())
    };
    match named("default_realm").find(|other| other.value != realm && is_sibling(other.line)) {
        Some(other) => Err(format!("{place} and {} name different default realms", other.line.place)),
        None => Ok(Some(realm.to_owned())),
    }
}

/// The places in `[libdefaults]` whose value has a comment or single quotes, which MIT's library takes literally.
pub fn suspect_lines(file: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    // After an error, the lines so far are still useful.
    let _ = read(&std::path::absolute(file).unwrap_or_default(), &[], &mut BTreeSet::new(), &mut lines);
    let lines = join_braces(lines);
    let defaults = libdefaults(&lines).unwrap_or_default().into_iter().map(|relation| relation.line);
    defaults.filter(|line| line.text.contains(['#', ';', '\''])).map(|line| line.place.clone()).collect()
}

fn unreadable(path: &Path, error: &io::Error) -> String {
    format!("{} cannot be read: {error}", path.display())
}

fn trim(text: &str) -> &str {
    text.trim_matches(|c| c <= ' ')
}

/// Appends the lines of the file's sections, after those of the files that it includes before its first section.
fn read(file: &Path, entries: &[PathBuf], seen: &mut BTreeSet<PathBuf>, lines: &mut Vec<Line>) -> Result<(), String> {
    if !file.is_absolute() {
        return Err(format!("{} is included, but is not an absolute path", file.display()));
    }
    if !seen.insert(file.to_owned()) || seen.len() > FILES_MAX {
        return Err(format!("{} is included twice, or after {FILES_MAX} other files", file.display()));
    }
    let text = fs::read(file).map_err(|error| unreadable(file, &error))?;
    let text = String::from_utf8_lossy(&text).replace("\r\n", "\n");
    let mut is_in_section = false;
    for (index, line) in text.split(['\n', '\r']).map(trim).enumerate() {
        is_in_section |= line.starts_with('[');
        if is_in_section && !line.is_empty() && !line.starts_with(['#', ';']) {
            let place = format!("{}:{}", file.display(), index + 1);
            lines.push(Line { text: line.to_owned(), place, entries: entries.to_vec() });
        } else if let Some(other) = line.strip_prefix("include ") {
            read(Path::new(trim(other)), entries, seen, lines)?;
        } else if let Some(dir) = line.strip_prefix("includedir ") {
            let dir = Path::new(trim(dir));
            for entry in files_in(dir).map_err(|error| unreadable(dir, &error))? {
                read(&entry, &[entries, std::slice::from_ref(&entry)].concat(), seen, lines)?;
            }
        }
    }
    Ok(())
}

/// The files that `includedir` reads, sorted.
fn files_in(dir: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut files = BTreeSet::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
        if (is_plain || name.ends_with(".conf") && !name.starts_with('.')) && !entry.path().is_dir() {
            files.insert(entry.path());
        }
    }
    Ok(files)
}

/// Moves a `{` at the beginning of a line to the end of the line before it.
fn join_braces(lines: Vec<Line>) -> Vec<Line> {
    let mut joined: Vec<Line> = Vec::new();
    for mut line in lines {
        if let Some((rest, last)) = line.text.strip_prefix('{').zip(joined.last_mut()) {
            last.text.push_str(" {");
            line.text = trim(rest).to_owned();
        }
        if !line.text.is_empty() {
            joined.push(line);
        }
    }
    joined
}

/// `key = value`. The value of a subsection is `{`.
struct Relation<'a> {
    key: &'a str,
    value: &'a str,
    line: &'a Line,
}

/// The relations of all sections `[libdefaults]`, without those in subsections. Checks the syntax of all sections.
fn libdefaults(lines: &[Line]) -> Result<Vec<Relation<'_>>, String> {
    let mut relations = Vec::new();
    let mut is_wanted = false;
    let mut open: Vec<&Line> = Vec::new();
    let unclosed = |open: &[&Line]| open.last().map_or(Ok(()), |line| Err(format!("{}: its {{ has no }}", line.place)));
    for line in lines {
        let illegal = || format!("{}: Java cannot read the line {:?}", line.place, line.text);
        if let Some(title) = line.text.strip_prefix('[') {
            unclosed(&open)?;
            let title = title.strip_suffix(']').map(trim).filter(|title| !title.is_empty()).ok_or_else(illegal)?;
            is_wanted = title.eq_ignore_ascii_case("libdefaults");
        } else if line.text == "}" {
            open.pop().ok_or_else(illegal)?;
        } else {
            let (key, value) = line.text.split_once('=').ok_or_else(illegal)?;
            let value = trim(value);
            let unquoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
            let value = unquoted.map_or(value, trim);
            if is_wanted && open.is_empty() {
                relations.push(Relation { key: trim(key), value, line });
            }
            if value == "{" {
                open.push(line);
            }
        }
    }
    unclosed(&open).map(|()| relations)
}

#[cfg(test)]
mod tests {
    use ringkeeper_testkit::TempDir;

    use super::*;

    /// `tests/library/kerberos_names.rs` compares generated files with Java.
    #[test]
    fn the_default_realm_is_found_as_by_java() {
        let scratch = TempDir::new();
        let root = scratch.path().display().to_string();
        for (name, realm) in [("one/a", "A"), ("one/a.rpmnew", "B"), ("two/a", "A"), ("two/b.conf", "B")] {
            fs::create_dir_all(scratch.path().join(&name[..3])).unwrap();
            scratch.write(name, &format!("[libdefaults]\ndefault_realm = {realm}\n"));
        }
        for (text, expected) in [
            ("includedir @/one/\n[libdefaults]\ndefault_realm = X", Ok(Some("A"))),
            ("[libdefaults]\r\nrdns = false\r\n[ LibDefaults ]\r\n\tdefault_realm=\" X \"\r\n", Ok(Some("X"))),
            ("[libdefaults]\nR =\n{\ndefault_realm = X\n}\n[realms]\ndefault_realm = X", Ok(None)),
            ("includedir @/two", Err("@/two/a:2 and @/two/b.conf:2 name different default realms")),
            ("[libdefaults]\ninclude @/one/a", Err("@/krb5.conf:2: Java cannot read the line \"include @/one/a\"")),
            ("include @/krb5.conf", Err("@/krb5.conf is included twice, or after 256 other files")),
            (
                "[libdefaults]\ndns_lookup_realm = yes",
                Err("@/krb5.conf leaves the default realm to DNS, which is not supported"),
            ),
        ] {
            let found = default_realm(&scratch.write("krb5.conf", &text.replace('@', &root)));
            let found = found.map_err(|why| why.replace(&root, "@"));
            assert_eq!(found.as_ref().map(Option::as_deref).map_err(String::as_str), expected, "{text}");
        }
    }
}

//! The tables in `docs/compat.md` and `docs/configuration.md` agree with the program, and the tests that
//! the tables of hazards name exist.
//!
//! With `REWRITE=1`, the test writes the tables of configuration keys into `docs/configuration.md`. Check
//! the difference before you commit it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use ringkeeper::config::keys;
use ringkeeper::monitoring::mntr;
use ringkeeper_core::cnxn::FourLetter;
use ringkeeper_core::proto::op::OpCode;

fn path(page: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(page)
}

fn text(page: &str) -> String {
    fs::read_to_string(path(page)).expect("the page exists")
}

/// The text below a heading, up to the next heading of any level.
#[track_caller]
fn section<'a>(text: &'a str, heading: &str) -> &'a str {
    let (_, rest) = text.split_once(&format!("\n{heading}\n")).unwrap_or_else(|| panic!("no heading {heading:?}"));
    rest.split("\n#").next().unwrap_or_default()
}

/// The first two cells of each row of the table in a section.
fn rows(section: &str) -> Vec<(String, String)> {
    let cells = |line: &str| {
        let mut cells = line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned());
        Some((cells.next()?, cells.next()?))
    };
    section.lines().filter(|line| line.starts_with('|')).skip(2).filter_map(cells).collect()
}

#[test]
fn the_configuration_keys_are_those_of_the_program() {
    let text = text("configuration.md");
    // The last section of the page.
    let (_, written) = text.split_once("\n## All keys\n\n").expect("the heading is there");
    let tables = keys::reference_tables();
    if std::env::var_os("REWRITE").is_some() {
        fs::write(path("configuration.md"), text.replace(written, &tables)).expect("it can be written");
        return;
    }
    for (row, expected) in written.lines().zip(tables.lines()) {
        assert_eq!(row, expected, "run it with REWRITE=1");
    }
    assert_eq!(written.lines().count(), tables.lines().count(), "rows are missing or too many");
}

#[test]
fn every_honoured_key_has_a_description() {
    let bare = keys::all().filter(|key| key.support.is_honoured() && key.description.trim().is_empty());
    let names: Vec<&str> = bare.map(|key| key.name).collect();
    assert!(names.is_empty(), "add `.does(\"…\")` in src/server/config/keys/table.rs to {names:?}");
}

/// The numbers in parentheses, as in "`create` (1), `delete` (2)".
fn codes(operations: &str) -> impl Iterator<Item = i32> {
    operations.split('(').skip(1).filter_map(|rest| rest.split(')').next()?.parse().ok())
}

#[test]
fn every_operation_has_its_row() {
    let text = text("compat.md");
    let known: BTreeSet<i32> = (-100..1000).filter(|code| OpCode::from_wire(*code).is_some()).collect();
    let rows = rows(section(&text, "## Operations"));
    let listed: BTreeSet<i32> = rows.iter().flat_map(|(operations, _)| codes(operations)).collect();
    let missing: Vec<_> = known.difference(&listed).collect();
    assert!(missing.is_empty(), "opcodes without a row: {missing:?}");
    // The page also lists operations that Apache has and clients may not send.
    let unknown: Vec<_> = listed.difference(&known).filter(|code| !matches!(code, 20 | -10)).collect();
    assert!(unknown.is_empty(), "these opcodes are listed, and the program does not know them: {unknown:?}");
}

#[test]
fn every_four_letter_word_has_its_row() {
    let text = text("compat.md");
    let section = section(&text, "## Four-letter words");
    let done: BTreeSet<String> = rows(section)
        .into_iter()
        .flat_map(|(words, _)| words.split(", ").map(|word| word.trim_matches('`').to_owned()).collect::<Vec<_>>())
        .collect();
    let known: BTreeSet<String> = FourLetter::all().map(|word| word.word().to_owned()).collect();
    assert_eq!(done, known);
}

#[test]
fn every_metric_that_stays_0_is_listed() {
    let text = text("compat.md");
    let rows = rows(section(&text, "### Metrics that stay 0"));
    let listed: BTreeSet<&str> = rows.iter().flat_map(|(names, _)| names.split('`').skip(1).step_by(2)).collect();
    let [counters, summaries, latencies]: [&[&str]; 3] =
        [&mntr::ABSENT_COUNTERS, &mntr::ABSENT_SUMMARIES, &mntr::ABSENT_LATENCIES];
    assert_eq!(listed, [counters, summaries, latencies].concat().into_iter().collect());
}

/// Adds the names of all functions and stories below a directory to `found`.
fn names(dir: &Path, found: &mut BTreeSet<String>) {
    for entry in fs::read_dir(dir).expect("it is there") {
        let path = entry.expect("it can be read").path();
        let name = path.file_stem().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
        match path.extension().and_then(|extension| extension.to_str()) {
            _ if path.is_dir() => names(&path, found),
            Some("txt") => drop(found.insert(name)),
            Some("rs") => {
                let text = fs::read_to_string(&path).expect("it can be read");
                let functions = text.lines().filter_map(|line| line.trim_start().strip_prefix("fn ")?.split_once("()"));
                found.extend(functions.map(|(name, _)| name.to_owned()));
                let properties =
                    text.lines().filter_map(|line| line.trim_start().strip_prefix("fn ")?.strip_suffix('('));
                found.extend(properties.map(str::to_owned));
            }
            _ => {}
        }
    }
}

/// Returns the numbers in the first column of a page's tables, and checks that the last column names existing tests. A
/// number may have several rows, but is returned once.
#[track_caller]
fn tested(page: &str) -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    tested_in(&fs::read_to_string(root.join(page)).expect("it is there"))
}

#[track_caller]
fn tested_in(text: &str) -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    // `Bug::ALL` lacks those that the systematic search or a unit test finds.
    let bugs = fs::read_to_string(root.join("src/core/planted.rs")).expect("it is there");
    let variants = bugs.lines().filter_map(|line| line.trim().strip_suffix(',')?.split(' ').next());
    let mut known: BTreeSet<String> = variants.map(str::to_owned).collect();
    names(&root.join("src"), &mut known);
    names(&root.join("tests"), &mut known);
    let mut numbers = Vec::new();
    for row in
        text.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| | ") && !line.starts_with("| ---"))
    {
        let cells: Vec<&str> = row.trim_matches('|').split(" | ").map(str::trim).collect();
        numbers.push(cells[0].to_owned());
        let shown_by: Vec<&str> = cells.last().expect("there are some").split('`').skip(1).step_by(2).collect();
        assert!(!shown_by.is_empty(), "{} is not tested", cells[0]);
        for name in shown_by {
            assert!(known.contains(name), "{}: there is no {name}", cells[0]);
        }
    }
    numbers.dedup();
    numbers
}

#[test]
fn every_hazard_names_existing_tests() {
    let hazards =
        (1..=10).map(|n| format!("H{n}")).chain(["H10b".to_owned()]).chain((11..=30).map(|n| format!("H{n}")));
    let (security, protocol) =
        (tested("docs/internals/security-hazards.md"), tested("docs/internals/protocol-hazards.md"));
    assert_eq!(protocol, hazards.chain((1..=14).map(|n| n.to_string())).collect::<Vec<_>>());
    assert_eq!(security, (1..=security.len()).map(|n| format!("S{n}")).collect::<Vec<_>>());
}

#[test]
fn every_extension_of_the_protocol_names_existing_tests() {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/internals/protocol.md"))
        .expect("it is there");
    let (_, checks) = page.split_once("| extension | tests |").expect("a table");
    assert!(!tested_in(checks).is_empty());
}

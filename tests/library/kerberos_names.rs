//! Compares identities and default realms with those of Apache's own classes, for generated `auth_to_local` rules and
//! `krb5.conf` files. We may refuse what Apache accepts, which stops the start, but must never give another result.
//!
//! These tests need Java and Apache's jars: `tests/run kerberos-names`.

use std::fs;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringkeeper_core::auth::principal::{AuthToLocal, NameRules};
use ringkeeper_security::krb5_conf;
use ringkeeper_testkit::{Random, TempDir, repository};

const REALM: &str = "EX.COM";
const RULE_SETS: usize = 12_000;
const NAMES_FOR_EACH: usize = 4;
const FILES: usize = 1500;

#[test]
#[ignore = "needs Java and Apache's jars; part of the suite `kerberos-names`"]
fn generated_rules_give_the_identities_of_apache() {
    let random = &mut Random::from_environment();
    let mut questions = Vec::new();
    let mut is_plain = Vec::new();
    for _ in 0..RULE_SETS {
        let mut generator = Rules { is_odd: random.chance(30), random };
        let rules = generator.rules();
        is_plain.extend([!generator.is_odd; NAMES_FOR_EACH]);
        for _ in 0..NAMES_FOR_EACH {
            let [host, realm] = [(); 2].map(|()| random.chance(70).to_string());
            questions.push(vec![rules.clone(), principal(random), host, realm]);
        }
    }
    let options = [&format!("-Djava.security.krb5.realm={REALM}"), "-Djava.security.krb5.kdc=127.0.0.1"];
    let (mut mapped, mut differences) = (0, Vec::new());
    for ((question, expected), is_plain) in questions.iter().zip(ask_apache(&questions, &options)).zip(is_plain) {
        let [rules, name, host, realm] = &question[..] else { unreachable!("a question has four parts") };
        let auth_to_local = match rules.parse::<AuthToLocal>() {
            Ok(auth_to_local) => auth_to_local,
            Err(why) => {
                let is_refused_on_purpose = !is_plain && why.starts_with("in the pattern");
                if expected != "!rules" && !is_refused_on_purpose {
                    differences.push(format!("{rules:?}: {why}"));
                }
                continue;
            }
        };
        let (remove_host, remove_realm) = (host == "true", realm == "true");
        let mut names = NameRules { remove_host, remove_realm, auth_to_local, default_realm: String::new() };
        if names.needs_default_realm() {
            names.default_realm = REALM.to_owned();
        }
        let found = names.map(name).unwrap_or_else(|_| "!name".to_owned());
        if found != expected {
            differences.push(format!("{question:?}: {found:?}, but {expected:?} in Apache"));
        }
        mapped += usize::from(!expected.starts_with('!') && expected != *name);
    }
    println!("{} principals, of which the rules have changed {mapped}", questions.len());
    differences.sort_by_key(String::len);
    assert!(
        differences.is_empty(),
        "the shortest differences:\n{}",
        differences[..differences.len().min(20)].join("\n")
    );
    assert!(mapped > questions.len() / 5, "too few rules apply");
}

#[test]
#[ignore = "needs Java and Apache's jars; part of the suite `kerberos-names`"]
fn generated_files_give_the_default_realm_of_java() {
    let (random, scratch) = (&mut Random::from_environment(), TempDir::new());
    let mut questions = Vec::new();
    for number in 0..FILES {
        let dir = scratch.path().join(number.to_string());
        fs::create_dir_all(dir.join("d")).unwrap();
        let mut write = |name: &str, directives: &[&str]| {
            let text = krb5_conf_text(random, directives).replace('@', &dir.display().to_string());
            fs::write(dir.join(name), text).unwrap();
        };
        write("krb5.conf", &["includedir @/d/", "includedir  @/d", "include @/other", "module x:y", "include @/none"]);
        write("other", &["includedir @/d", "include other", "# include @/none"]);
        write(&format!("d/{}", ["a", "a.conf", ".a.conf", "a.rpmnew", "a~"][number % 5]), &["include @/other", ""]);
        write(&format!("d/{}", ["B-_1", "b.bak", "b.orig"][number % 3]), &[""]);
        questions.push(vec![dir.join("krb5.conf").display().to_string()]);
    }
    let mut realms = 0;
    for (question, expected) in questions.iter().zip(ask_apache(&questions, &[])) {
        let found = krb5_conf::default_realm(question[0].as_ref());
        let is_same = match &found {
            Ok(Some(realm)) => *realm == expected,
            Err(why) if why.ends_with("name different default realms") => true,
            // Java lets braces match across sections.
            Err(why) if why.ends_with("has no }") || why.ends_with("the line \"}\"") => true,
            Ok(None) | Err(_) => expected == "!realm",
        };
        assert!(is_same, "{found:?}, but {expected:?} in Java, for:\n{}", fs::read_to_string(&question[0]).unwrap());
        realms += usize::from(matches!(found, Ok(Some(_))));
    }
    println!("{FILES} files, of which {realms} have a default realm");
    assert!(realms > FILES / 5, "too few files have a default realm");
}

/// Runs `tests/apache/KerberosNames.java`.
fn ask_apache(questions: &[Vec<String>], options: &[&str]) -> Vec<String> {
    let (scratch, tests) = (TempDir::new(), repository().join("tests"));
    let line =
        |texts: &Vec<String>| texts.iter().map(|text| STANDARD.encode(text)).collect::<Vec<_>>().join(" ") + "\n";
    let files =
        [scratch.write("questions", &questions.iter().map(line).collect::<String>()), scratch.write("answers", "")];
    let run = |command: &mut Command| {
        let output = command.output().expect("it is installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    };
    let class_path = run(Command::new(tests.join("harness/apache.sh")).args(["classpath", "3.9"]));
    run(Command::new("java")
        .args(["--add-exports", "java.security.jgss/sun.security.krb5=ALL-UNNAMED", "-cp", &class_path])
        .args(["-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=off"])
        .args(options)
        .arg(tests.join("apache/KerberosNames.java"))
        .args(&files));
    let text = |line| String::from_utf8(STANDARD.decode(line).unwrap()).unwrap();
    let answers: Vec<String> = fs::read_to_string(&files[1]).unwrap().lines().map(text).collect();
    assert_eq!(answers.len(), questions.len());
    answers
}

/// From `least` to `most` results of `make`, joined.
fn some(random: &mut Random, least: usize, most: usize, mut make: impl FnMut(&mut Random) -> String) -> String {
    (0..least + random.below(most - least + 1)).map(|_| make(random)).collect()
}

fn principal(random: &mut Random) -> String {
    let mut word =
        || some(random, 1, 5, |it| it.pick(&["a", "a", "b", "ab", "A", "1", "-", ".", "_", "é", "]", " "]).into());
    let (service, host) = (word(), word());
    let realm = random.pick(&[REALM, REALM, "AD.ORG", "ex.com"]);
    match random.below(40) {
        0 => service,
        1 => format!("{service}/{host}/x@{realm}"),
        2..20 => format!("{service}/{host}@{realm}"),
        _ => format!("{service}@{realm}"),
    }
}

struct Rules<'a> {
    random: &'a mut Random,
    /// Whether to use syntax that may be invalid, or that we need not support.
    is_odd: bool,
}

impl Rules<'_> {
    /// Picks one of the texts, which are separated by blanks.
    fn pick(&mut self, usual: &'static str, odd: &'static str) -> &'static str {
        let texts = if self.is_odd && self.random.chance(12) { odd } else { usual };
        self.random.pick(&texts.split(' ').collect::<Vec<_>>())
    }

    fn rules(&mut self) -> String {
        (0..=self.random.below(3)).map(|_| self.rule() + self.random.pick(&["", " ", "\n", " \t"])).collect()
    }

    fn rule(&mut self) -> String {
        if self.random.chance(15) {
            return self.pick("DEFAULT", "default DEFAULT, RULE:").to_owned();
        }
        let count = self.pick("1 2", "0 3 01  +1 99999999999");
        let format = self.pick("$1 $1 $1 $1@$0 $1;$0 x$1y", "$ $2 $3 $4 $01 $1$2 $x $99999999999 a:b ");
        let mut rule =
            format!("RULE:[{count}:{}]", if count == "2" && self.random.chance(30) { "$1.$2" } else { format });
        if self.random.chance(40) {
            rule += &format!("({}{})", self.pattern(0).0, self.pick(".* .* .*@EX.COM ", ") ("));
        }
        if self.random.chance(80) {
            let flag = if self.random.chance(10) { "(?i)" } else { "" };
            let replacement: String = (0..self.random.below(4))
                .map(|_| self.pick(r"x < $0 $1 $1 $2 $10 \$ \\ é", r"$ \ ${a} $9 @ /"))
                .collect();
            rule += &format!("s/{flag}{}/{replacement}/{}", self.pattern(2).0, self.pick("g ", "/L L gg"));
        }
        rule
    }

    /// A pattern with groups up to this depth, and whether we must support a repetition of it.
    fn pattern(&mut self, depth: usize) -> (String, bool) {
        let (mut text, mut can_repeat) = (String::new(), true);
        for alternative in 0..if self.random.chance(25) { 2 } else { 1 } {
            text += if alternative > 0 { "|" } else { "" };
            let mut can_be_empty = true;
            for _ in 0..=self.random.below(3) {
                if self.random.chance(8) {
                    text += self.pick(r"^ $ \A \z \Z", r"\b ^* \G");
                    continue;
                }
                let (atom, is_repeatable) = self.atom(depth);
                can_repeat &= !atom.starts_with('(');
                let quantifier = match is_repeatable || self.is_odd {
                    true => {
                        self.pick("     * + + ? *? +? ?? {2} {1,} {0,2} {1,2}?", "*+ ++ ** { {,2} {2,1} {1,2,3} {0}")
                    }
                    false => self.pick(" ? ??", ""),
                };
                can_be_empty &= !is_repeatable || quantifier.starts_with(['*', '?']) || quantifier.starts_with("{0");
                text.extend([&atom, quantifier]);
            }
            can_repeat &= !can_be_empty;
        }
        (text, can_repeat)
    }

    fn atom(&mut self, depth: usize) -> (String, bool) {
        if depth > 0 && self.random.chance(35) {
            let (inner, can_repeat) = self.pattern(depth - 1);
            return (format!("{}{inner})", self.pick("( ( ( (?:", "(?= (?! (?<a> (?> (?i: (?")), can_repeat);
        }
        let usual = r"a a b A 1 - é @ ] } . . . \. \- \w \W \d \D \s \S \Qa.\E \p{Lower} \p{Upper} \p{Alnum} \p{Alpha} [ab] [^a] [^@] [a-z] [A-Z_] [B-a] []a] [^]a] [a-] [-a] [\w-.] [^\W_] [\D] [.-9] [a\]] [\Q^-\E] [a&b] [\p{Digit}A]";
        let odd = r"\1 \x61 \u0061 \0141 \pL \y \ \Q \Q\E \E [ [] [^] [z-a] [a-\w] [a&&b] [[a]b] [[:alpha:]] [--a] [a-b-c] [+--] [\A] [a-[b]] [&&a] [a-&&b] \< \é # |";
        (self.pick(usual, odd).to_owned(), true)
    }
}

/// A file that begins with some of the directives. It never leaves the realm to DNS.
fn krb5_conf_text(random: &mut Random, directives: &[&str]) -> String {
    let mut lines = vec![random.weighted(&[(30, "# a comment"), (1, "\u{feff}")]).to_owned()];
    if random.chance(50) {
        lines.push(random.pick(directives).to_owned());
    }
    for _ in 0..random.below(4) {
        let titles =
            [(40, "[libdefaults]"), (8, "[ LibDefaults ]"), (30, "[realms]"), (1, "[libdefaults] # x"), (1, "[]")];
        lines.push(random.weighted(&titles).to_owned());
        for _ in 0..random.below(4) {
            let realm =
                random.pick(&["A.COM", "A.COM", "b.org", "\"A.COM\"", "' C '", "\"D", "E # x", "F ;", "G=H", "I*"]);
            lines.push(
                random
                    .weighted(&[
                        (50, "default_realm = %"),
                        (20, "default_realm=%"),
                        (10, "Default_Realm = %"),
                        (10, "# default_realm = %"),
                        (10, "; default_realm = %"),
                        (30, "rdns = false"),
                        (20, "R = {\n kdc = k:88\n default_realm = %\n }"),
                        (10, "R =\n {\n default_realm = %\n }"),
                        (5, "R =\n { default_realm = %\n }"),
                        (5, "R = { kdc = k }"),
                        (1, "default_realm ="),
                        (1, "default_realm = a/b"),
                        (1, "R = {"),
                        (1, "}"),
                        (1, "word"),
                    ])
                    .replace('%', realm),
            );
        }
    }
    let text: String = lines.iter().map(|line| format!("{}{line}\n", random.pick(&["", "", " ", "\t"]))).collect();
    text.replace('\n', random.pick(&["\n", "\n", "\r\n", " \n", "\r"]))
}

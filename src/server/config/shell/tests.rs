//! Compares the evaluator with bash, on generated scripts. `RINGKEEPER_TEST_SCRIPTS` sets their number.

use std::process::{Command, Stdio};

use ringkeeper_core::random::SplitMix64;
use ringkeeper_testkit::{Need, TempDir, require};

use super::*;

const INHERITED: [(&str, &str); 3] = [("A", "a  b"), ("E", ""), ("HOME", "/home/z")];

/// In a template, `N` stands for a name, `W` for a word, `Q` for text in double quotes, `T` for a condition, and `S`
/// for a statement. The first template of each list has no recursion.
const WORDS: &str = "x§WW§WW§WW§\"Q\"§\"Q\"§\"QQ\"§$N§${N}§'$N \\'§\\$1§\\\\§\\ §\\\n§\\\"§''§#§é§=§:§~/§~§*§{x,y}§$§-d§\
    ${N:-W}§${N-W}§${N:+W}§${N+W}§${N:=W}§${N=W}§${N%x}§$'x'§$'\\t'§$(echo W)§`echo x`§$((1+2))§$1§'\n'§!§}";
const QUOTED: &str =
    "y§QQ§QQ§ §$N§${N}§\\$1§\\\\§\\.§\\\"§\\`§\\\n§\n§'§#§~/§;§$§${N:-W}§${N:+ Q}§${N:=Q}§$(echo \")\")";
const CONDITIONS: &str = "true§false§[ -n W ]§[ -z \"$N\" ]§[ W = W ]§test W != x§[[ -z $N ]]§[[ $N == x* ]]§! [ W ]§\
    [ -f ./site ]§[ ! -d ./site ]§[[ -n $N && -z $N ]]§[ 1 -lt 2 ]§T && T§T || T§N=W";
const STATEMENTS: &str = "B=b§N=W§N=W§N=W§N=WW§N=\"QQ\"§N+=W§N=W N=W§export N=W§export N=W N=W§export N§export \"N=Q\"§\
    declare -x N=W§unset N§N=W true§N=W -d§: W§S; S§N=W # it's \\\n:§T && S§T || S§if T; then S; fi§\
    if T\nthen S\nelif T; then S\nelse S\nfi§{ S; }§( S )§N=W | :§for N in 1 2; do S; done§\
    case W in x|y) S;; *) S;; esac§f() { S; }§f§T && return§. ./site§set -a§N=(x y)§eval N=x§{ S; } 2>/dev/null§\
    : <<'z'\nN=x\nz\n:";

fn generate(templates: &str, depth: u32, random: &mut SplitMix64) -> String {
    let templates: Vec<&str> = templates.split('§').collect();
    let template = templates[if depth == 0 { 0 } else { random.below(templates.len() as u64) as usize }];
    let fill = |c: char| match c {
        'N' => generate("A§B§C§E", 1, random),
        'W' => generate(WORDS, depth - 1, random),
        'Q' => generate(QUOTED, depth - 1, random),
        'T' => generate(CONDITIONS, depth - 1, random),
        'S' => generate(STATEMENTS, depth - 1, random),
        c => c.into(),
    };
    template.chars().map(fill).collect()
}

fn evaluate(dir: &TempDir, script: &str) -> Result<Evaluator, Unreadable> {
    let mut shell = Evaluator::new(dir.path());
    for (name, value) in &INHERITED {
        shell.inherit(name, value);
    }
    shell.source(&dir.write("script", script)).map(|_| shell)
}

#[test]
fn each_known_value_is_that_of_bash() {
    require!(Need::Program("bash"));
    let scripts: u64 = std::env::var("RINGKEEPER_TEST_SCRIPTS").map_or(500, |count| count.parse().unwrap());
    let dir = TempDir::new();
    dir.write("site", "C=\"$C site\"\n");
    let report = r#". ./script >/dev/null; for n in A B C E; do printf '%s\0' "${!n-unset}" "$(declare -p $n)"; done"#;
    let mut compared = 0;
    let mut wrong = Vec::new();
    for seed in 0..scripts {
        let random = &mut SplitMix64(seed);
        let script: String = (0..4).map(|_| generate(STATEMENTS, 4, random) + "\n").collect();
        let Ok(shell) = evaluate(&dir, &script) else { continue };
        let mut bash = Command::new("bash");
        bash.args(["-c", report]).env_clear().envs(INHERITED).current_dir(dir.path()).stdin(Stdio::null());
        let output = String::from_utf8(bash.output().unwrap().stdout).unwrap();
        let output: Vec<&str> = output.split_terminator('\0').collect();
        assert_eq!(output.len(), 8, "{script}");
        for (name, of_bash) in ["A", "B", "C", "E"].into_iter().zip(output.chunks(2)) {
            let value = shell.value(name).unwrap_or_else(|| "unset".into());
            if value.gap.is_some() {
                continue;
            }
            let variable = shell.variables.get(name);
            let theirs = (of_bash[0], of_bash[1].split(' ').nth(1).is_some_and(|flags| flags.contains('x')));
            let ours = (&*value.text, variable.is_some_and(|it| it.is_exported.clone().unwrap_or(theirs.1)));
            if ours != theirs {
                wrong.push(format!("seed {seed}: {name} is {ours:?}, but for bash {theirs:?}\n{script}"));
            }
            compared += u64::from(variable.is_some_and(|it| matches!(it.place, KeyLocation::Line(..))));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(compared > scripts / 2, "only {compared} assigned values were known");
}

#[test]
fn limits_are_errors() {
    let dir = TempDir::new();
    let nested = |depth: usize| format!("{}B=1{}", "{ ".repeat(depth - 1), "; }".repeat(depth - 1));
    let long = |bytes: usize| format!("B='{}'", "x".repeat(bytes - 2));
    for (script, limit) in [(&nested as &dyn Fn(usize) -> String, DEPTH_MAX), (&long, expansion::VALUE_BYTES_MAX)] {
        let is_read = [limit, limit + 1, 10 * limit].map(|size| evaluate(&dir, &script(size)).is_ok());
        assert_eq!(is_read, [true, false, false]);
    }
    let doubling: String = (0..25).map(|n| format!("f{}() {{ f{n}; f{n}; }}\n", n + 1)).collect();
    for script in [". ./script", "f() { f; }; f", &(doubling + "f25"), &"A=$A$A\n".repeat(64), &"${A:-".repeat(9999)] {
        assert!(evaluate(&dir, script).is_err(), "{script}");
    }
}

"""Checks tests/suites.toml, and runs tests/run in a repository with small suites. .ci/lint runs this."""

import dataclasses
import fnmatch
import os
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

import suites
from suites import REPO


class Table(unittest.TestCase):
    def test_each_suite_is_well_formed(self):
        for suite in suites.read_table():
            with self.subTest(suite.name):
                self.assertIn(suite.tier, suites.TIERS)
                self.assertEqual(suites.plan([suite], suites.MINUTES_MAX, 0), [suite], "it is too long for CI")
                self.assertFalse(suite.retry and suite.tier == "safety", "a retry could hide a loss")
                subprocess.run(["bash", "-n", "-c", suite.command], check=True)
                for path in [*suite.paths, *re.findall(r"\b(?:tests|benches)/[\w./]+", suite.command)]:
                    self.assertTrue(suites.git("ls-files", "--", path), f"{path} matches no file")

    def test_without_a_record_each_suite_gets_its_turn(self):
        table = [dataclasses.replace(it, last=None) for it in suites.read_table() if it.tier != "usual"]
        firsts = [suites.plan(table, suites.MINUTES_MAX, turn)[0] for turn in range(len(table))]
        self.assertCountEqual(firsts, table)

    def test_each_ignored_test_names_its_suite(self):
        names = [suite.name for suite in suites.read_table()]
        for line in suites.git("grep", "-E", r"^ *#\[ignore", "--", "*.rs").splitlines():
            patterns = re.findall(r"`([\w.*-]+)`", line.partition("suite")[2])
            self.assertTrue(patterns and all(fnmatch.filter(names, it) for it in patterns), line)


class Runner(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(REPO / "tests/harness", self.root / "tests/harness")
        shutil.copy(REPO / "tests/run", self.root / "tests")
        self.shell("git init -q; echo /target >.gitignore; touch source")

    def shell(self, command, code=0):
        environment = {"PATH": os.environ["PATH"]}
        done = subprocess.run(["bash", "-ec", command], cwd=self.root, env=environment, capture_output=True, check=False)
        self.assertEqual(done.returncode, code, done)
        return done.stdout.decode()

    def commit(self, options=""):
        self.shell(f"git add .; git -c user.name=test -c user.email=test@example.org commit -qm test {options}")

    def add(self, name, command="true", tier="other", minutes=0, more=""):
        with (self.root / "tests/suites.toml").open("a") as table:
            table.write(f"[{name}]\n{command=}\n{tier=}\n{minutes=}\npaths=['source']\nbuilds=[]\n{more}\n")
        self.commit()

    def results(self, arguments, code=0):
        return dict(re.findall(r"^(\w+) +(\w+) +\d+$", self.shell(f"tests/run {arguments}", code), re.MULTILINE))

    def listed(self, group):
        return [line.split()[0] for line in self.shell(f"tests/run --list {group}").splitlines()]

    def test_only_passes_are_recorded_and_lost_data_gets_no_retry(self):
        self.add("good")
        self.add("bad", "false; true")
        self.add("skips", "exit 77")
        for name, code in (("racy", 1), ("loses", 3)):
            self.add(name, f"if mkdir target/{name}; then exit {code}; fi", more="retry=true\nparallel=true")
        self.add("checks", "once sh -c '! mkdir target/checks'", more="retry=true")
        expected = {"good": "ok", "skips": "skipped", "racy": "flaky"}
        self.assertEqual(self.results("all", code=1), expected | dict.fromkeys(("bad", "loses", "checks"), "FAILED"))
        self.assertEqual(self.listed("due"), ["bad", "skips", "loses", "checks"])
        self.assertEqual(self.shell("tests/run --list all | grep flaky | cut -d ' ' -f 1"), "racy\n")
        self.assertEqual(self.results("--no-skips skips", code=1), {"skips": "FAILED"})

    def test_a_suite_with_a_skipped_test_records_no_pass(self):
        self.add("partly", "echo a_test >$RINGKEEPER_TEST_SKIP_LOG")
        self.assertEqual(self.results("partly"), {"partly": "skipped"})
        self.assertEqual(self.listed("due"), ["partly"])
        self.assertEqual(self.results("--no-skips partly", code=1), {"partly": "FAILED"})

    def test_a_pass_lasts_until_its_paths_change(self):
        self.add("good")
        self.shell("tests/run good; tests/run good; [ $(wc -l <target/passes) = 1 ]")
        self.assertEqual(self.shell("git status --porcelain; touch unrelated"), "")
        self.commit("--amend")
        self.assertEqual(self.listed("due"), [])
        self.shell("echo change >source")
        self.assertEqual(self.listed("due"), ["good"])
        self.commit()
        self.assertEqual(self.listed("due"), ["good"])

    def test_any_source_makes_each_suite_due(self):
        self.add("good")
        self.shell("tests/run good; mkdir src; touch src/any.rs")
        self.commit()
        self.assertEqual(self.listed("due"), ["good"])

    def test_no_record_unless_the_commit_was_tested(self):
        self.add("good")
        self.add("edits", "touch new")
        self.shell("RINGKEEPER_TEST_CUTS=1 tests/run good")
        self.shell("for name in '' -{cli,latency,log,snapshot}; do cp /bin/true target/ringkeeper$name; done")
        self.shell("tests/run --programs target good; tests/run edits; tests/run good")
        self.assertEqual(self.listed("due"), ["good", "edits"])

    def test_the_time_limit_postpones_suites(self):
        self.add("long", minutes=1)
        self.add("slow", "sleep 100", minutes=0.03)
        self.assertEqual(self.results("--minutes 0.05 all"), {"long": "postponed", "slow": "postponed"})
        self.assertEqual(self.listed("due"), ["slow", "long"])

    def test_a_suite_that_hangs_until_the_time_limit_fails(self):
        self.add("hangs", "sleep 100", minutes=0.001)
        self.assertEqual(self.results("--minutes 0.05 all", code=1), {"hangs": "FAILED"})

    def test_a_failure_removes_the_pass(self):
        self.add("once", "mkdir target/once")
        self.results("once")
        self.assertEqual(self.listed("due"), [])
        self.results("once", code=1)
        self.assertEqual(self.listed("due"), ["once"])

    def test_without_git_each_suite_is_due(self):
        self.add("good")
        self.shell("tests/run good; rm -rf .git")
        self.assertEqual(self.listed("due"), ["good"])

    def test_next_rotates_with_the_commits_and_fits_its_minutes(self):
        self.add("always", tier="usual")
        self.add("wide", minutes=20)
        self.add("slow", tier="safety", minutes=15)
        self.add("marked", tier="safety", minutes=6, more="first=true")
        self.add("small", minutes=1)
        self.commit("--allow-empty")
        self.commit("--allow-empty")
        for expected in ("small marked slow", "wide small", "slow marked small", "marked slow small"):
            self.assertEqual(self.listed("next"), expected.split())
            self.assertEqual(sorted(self.listed("--minutes 10 next")), ["marked", "small"])
            self.commit("--allow-empty")

    def test_next_rotates_in_a_shallow_clone(self):
        self.add("one", minutes=20)
        self.add("other", minutes=20)
        for _ in range(40):
            self.commit("--allow-empty")
            self.shell("git rev-parse HEAD >.git/shallow")
            if self.listed("next") == ["one"]:
                return
        self.fail("a count of the commits would always choose the second suite")

    def test_next_prefers_due_suites(self):
        self.add("safe", tier="safety", minutes=20)
        self.add("wide", minutes=20)
        self.shell("tests/run safe")
        for _ in range(2):
            self.assertEqual(self.listed("next"), ["wide"])
            self.commit("--allow-empty")


if __name__ == "__main__":
    unittest.main()

"""Tests of the parts that only compute. comparison.sh runs them first."""

import unittest

import report
import schedules
from counts import Client, Counts, Disconnect, from_report
from schedules import parse
from verdict import Attempt, Outcome, Unprepared, decide, without_apache, worse

SHORT, LONG, WATCHER = Client("holder", 4, 1), Client("holder", 30, 1), Client("watcher", 30, 0)


def closed(client: Client) -> Counts:
    return Counts(disconnects=[Disconnect(client, 3.5, 1)])


class Worse(unittest.TestCase):
    def check(self, schedule: str, apache: Counts, ours: Counts, *expected: str) -> None:
        self.assertEqual(tuple(worse(parse(schedule), Attempt(apache, ours))), expected)

    def test_each_count_of_harm_is_compared(self) -> None:
        for name, counts in {
            "expired": Counts(expired=[LONG]),
            "outage": Counts(outage_s=2.01),
            "wait": Counts(waits_s={SHORT: 0.1, LONG: 2.01}),
            "reconnect": Counts(reconnect_s=2.01),
        }.items():
            self.check("kill-follower:1", Counts(), counts, name)
            self.check("kill-follower:1", counts, counts)
            self.check("kill-follower:1", counts, Counts())

    def test_smaller_differences_are_no_harm(self) -> None:
        self.check("kill-follower:1", Counts(), Counts(outage_s=2, waits_s={LONG: 2}, elections=1, snaps=1))
        self.check("kill-follower:1", Counts(), Counts(missed={WATCHER: 1}, doubled={WATCHER: 1}))
        self.check("kill-follower:1", Counts(), closed(LONG))

    def test_two_holders_are_allowed_only_beside_apache(self) -> None:
        overlap = Counts(overlaps={SHORT: 1})
        self.check("blackout:5:three", overlap, overlap, "failure")
        self.check("blackout:5:apache-leads", overlap, overlap)
        self.check("blackout:5:apache-leads", Counts(), overlap, "overlaps")


class Decide(unittest.TestCase):
    GOOD, BAD = Attempt(Counts(), Counts()), Attempt(Counts(), Counts(expired=[LONG]))
    STARVED = Attempt(Counts(stall_s=0.3), Counts(expired=[LONG]))

    def check(self, expected: Outcome, *attempts: Attempt, schedule: str = "blackout:1") -> None:
        outcomes = [decide(parse(schedule), list(attempts[:count])) for count in range(len(attempts) + 1)]
        self.assertEqual(outcomes, [None] * len(attempts) + [expected])

    def test_two_of_three_attempts_decide(self) -> None:
        self.check(Outcome.OK, self.GOOD)
        self.check(Outcome.WORSE, *[self.BAD] * 6)
        self.check(Outcome.WORSE, *[self.BAD, self.GOOD] * 3)
        self.check(Outcome.UNSTEADY, self.BAD, self.GOOD, self.GOOD)

    def test_packet_loss_needs_four_of_four(self) -> None:
        self.check(Outcome.WORSE, *[self.BAD] * 6, schedule="packet-loss:1")
        self.check(Outcome.UNSTEADY, *[self.BAD] * 3, self.GOOD, schedule="packet-loss:1")

    def test_a_count_must_exceed_apaches_worst_result_in_three_of_six_attempts(self) -> None:
        def waits(apache_s: float, ours_s: float) -> Attempt:
            return Attempt(Counts(waits_s={LONG: apache_s}), Counts(waits_s={LONG: ours_s}))

        slow = waits(10, 14)
        self.check(Outcome.WORSE, *[slow] * 3, *[waits(11.9, 10)] * 3)
        self.check(Outcome.UNSTEADY, *[slow] * 3, waits(12.1, 10))
        self.check(Outcome.UNSTEADY, slow, slow, *[self.GOOD] * 4)
        self.check(Outcome.WORSE, slow, slow, *[self.STARVED] * 3)

    def test_two_holders_beside_apache_count_like_the_others(self) -> None:
        overlap = Attempt(Counts(), Counts(overlaps={SHORT: 1}))
        self.check(Outcome.WORSE, *[overlap] * 6, schedule="blackout:7:apache-follows")
        self.check(Outcome.UNSTEADY, overlap, self.GOOD, self.GOOD, schedule="blackout:7:apache-follows")

    def test_two_holders_and_failures_need_no_second_attempt(self) -> None:
        self.check(Outcome.WORSE, Attempt(Counts(), Counts(overlaps={SHORT: 1})))
        self.check(Outcome.WORSE, Attempt(Counts(), "server 1 ended"))

    def test_a_lost_write_counts_also_in_a_starved_attempt(self) -> None:
        self.check(Outcome.WORSE, Attempt("no leader", Counts(stall_s=1, bad_writes=["lost"])))

    def test_a_stall_excuses_only_an_overlap_that_is_no_longer(self) -> None:
        self.check(Outcome.WORSE, without_apache(Counts(stall_s=0.26, overlaps={SHORT: 5})))
        self.check(Outcome.WORSE, without_apache(Counts(stall_s=1, overlaps={SHORT: 0.5, LONG: 1.01})))
        self.check(Outcome.OK, without_apache(Counts(stall_s=1, overlaps={SHORT: 1})), self.GOOD)

    def test_apaches_side_excuses_no_overlap_and_no_crash(self) -> None:
        for apache in ("no leader", Counts(stall_s=9)):
            for ours in (Counts(overlaps={SHORT: 1}), "server 1 ended"):
                self.check(Outcome.WORSE, Attempt(apache, ours))

    def test_without_apache_only_writes_and_locks_count(self) -> None:
        self.check(Outcome.OK, without_apache(Counts(expired=[LONG], outage_s=9)))
        for ours in (Counts(bad_writes=["lost"]), Counts(overlaps={SHORT: 1}), "server 1 ended"):
            self.check(Outcome.WORSE, without_apache(ours))

    def test_a_spoiled_attempt_counts_for_neither_side(self) -> None:
        self.check(Outcome.OK, self.STARVED, self.STARVED, self.GOOD)
        self.check(Outcome.SPOILED, self.STARVED, Attempt("no leader", Counts()), Attempt(Counts(), Counts(stall_s=1)))

    def test_a_server_that_never_gets_to_the_fault_fails(self) -> None:
        unprepared = Attempt(Counts(), Unprepared("no leader"))
        self.check(Outcome.OK, unprepared, self.GOOD)
        self.check(Outcome.WORSE, unprepared, unprepared, unprepared)


class Others(unittest.TestCase):
    def test_counts_from_a_report(self) -> None:
        mover = Client("mover", 6, 0)
        nothing = {"connections": [], "disconnects": [], "expired": 0, "missed": 0, "doubled": [], "writes": []}
        clients = {
            SHORT.name: {**nothing, "connections": [[90, 106]], "disconnects": [[99, 0], [106, 1]], "expired": 1},
            LONG.name: {**nothing, "connections": [[90, 103]], "writes": [[90, 99], [99, 101], [101, 105]]},
            mover.name: {**nothing, "connections": [[80, 81], [90, 100], [102, 110]]},
            WATCHER.name: {**nothing, "missed": 2, "writes": [[101, 102]]},
        }
        seen = {"clients": clients, "taken": {SHORT.name: 104, LONG.name: 104}, "ended": 110, "stall_s": 0}
        waits_s = {LONG: 4, WATCHER: 1}
        expected = Counts([Disconnect(SHORT, 6, 1)], [SHORT], {WATCHER: 2}, {}, {SHORT: 2}, 3, waits_s, reconnect_s=2)
        self.assertEqual(from_report([SHORT, LONG, WATCHER, mover], seen, began=100), expected)

    def test_only_events_around_the_fault_may_come_twice(self) -> None:
        watcher = {"connections": [], "disconnects": [], "expired": 0, "missed": 0, "writes": [[101, 102]]}
        clients = {WATCHER.name: {**watcher, "doubled": [39, 49, 50, 101]}}
        seen = {"clients": clients, "taken": {}, "ended": 110, "stall_s": 0}
        counts = from_report([WATCHER], seen, 100)
        self.assertEqual((counts.doubled, counts.repeated), ({WATCHER: 1}, 3))

    def test_a_seed_makes_the_same_schedules_and_their_names_repeat_them(self) -> None:
        made = schedules.generate(7)
        self.assertGreater(len(made), 200)
        self.assertEqual({it.shape for it in made}, set(schedules.SHAPES))
        self.assertEqual([parse(str(it)) for it in made], schedules.generate(7))
        self.assertNotEqual(made, schedules.generate(8))

    def test_the_table_has_a_row_for_each_kind_and_length(self) -> None:
        results = [
            report.Result(parse("blackout:1"), Outcome.WORSE, [Attempt(Counts(waits_s={LONG: 1}), closed(LONG))]),
            report.Result(parse("blackout:2"), Outcome.OK, [Attempt(Counts(waits_s={LONG: 2}), Counts())]),
        ]
        row = "| blackout | 1–3 | 1 of 2 | 1 / 0 |" + " 0 / 0 |" * 4 + " 0 / 2 |" + " 0 / 0 |" * 5
        self.assertEqual(report.table(results).splitlines()[2:], [row])

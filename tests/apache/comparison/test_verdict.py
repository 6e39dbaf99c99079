"""Tests of the parts that only compute. comparison.sh runs them first."""

import unittest

import report
import schedules
from counts import Client, Counts, Disconnect, from_report
from schedules import parse
from verdict import Attempt, Outcome, Unprepared, decide, worse

SHORT, LONG, WATCHER = Client("holder", 4, 1), Client("holder", 30, 1), Client("watcher", 30, 0)


def closed(*clients: Client, after_s: float = 3.5, server: int = 1) -> Counts:
    return Counts(disconnects=[Disconnect(client, after_s, server) for client in clients])


class Worse(unittest.TestCase):
    def check(self, schedule: str, apache: Counts, ours: Counts, *expected: str) -> None:
        self.assertEqual(tuple(worse(parse(schedule), Attempt(apache, ours))), expected)

    def test_each_count_is_compared(self) -> None:
        for name, counts in {
            "closed": closed(LONG),
            "expired": Counts(expired=[LONG]),
            "missed": Counts(missed={WATCHER: 1}),
            "doubled": Counts(doubled={WATCHER: 1}),
            "outage": Counts(outage_s=0.51),
            "wait": Counts(waits_s={SHORT: 0.1, LONG: 0.51}),
            "reconnect": Counts(reconnect_s=0.51),
        }.items():
            self.check("kill-follower:1", Counts(), counts, name)
            self.check("kill-follower:1", counts, counts)
            self.check("kill-follower:1", counts, Counts())

    def test_half_a_second_and_harmless_elections_are_allowed(self) -> None:
        self.check("kill-follower:1", Counts(), Counts(outage_s=0.5, waits_s={LONG: 0.5}, elections=1, snaps=1))

    def test_a_disconnect_that_protects_a_lock_is_excused(self) -> None:
        self.check("isolate-follower:5", Counts(), closed(SHORT))

    def test_no_excuse_while_the_session_is_safe(self) -> None:
        self.check("isolate-follower:5", Counts(), closed(LONG), "closed")
        self.check("isolate-follower:1", Counts(), closed(SHORT, after_s=1), "closed")

    def test_a_raised_timeout_does_not_count_under_apaches_leader(self) -> None:
        raised = closed(Client("raised", 30, 1))
        self.check("pause-follower:5:apache-leads", Counts(), raised)
        self.check("pause-follower:5:three", Counts(), raised, "closed")

    def test_a_leader_of_apache_that_is_cut_off_endangers_the_sessions_at_all_servers(self) -> None:
        self.check("isolate-leader:5:apache-leads", Counts(), closed(SHORT))
        self.check("isolate-leader:5:apache-leads", Counts(), closed(LONG), "closed", "closed elsewhere")
        self.check("isolate-leader:5:three", Counts(), closed(SHORT), "closed", "closed elsewhere")

    def test_no_excuse_at_a_server_that_reaches_the_quorum(self) -> None:
        self.check("isolate-follower:5", Counts(), closed(SHORT, server=2), "closed", "closed elsewhere")
        self.check("narrow-follower:5", Counts(), closed(SHORT), "closed")

    def test_no_excuse_after_the_fault_or_for_a_second_disconnect(self) -> None:
        self.check("isolate-follower:5", Counts(), closed(SHORT, after_s=8), "closed")
        self.check("isolate-follower:5", Counts(), closed(SHORT, SHORT), "closed")

    def test_a_disconnect_that_apache_has_too_hides_no_other(self) -> None:
        self.check("isolate-follower:5", closed(SHORT), closed(SHORT, LONG), "closed")

    def test_a_disconnect_at_the_faulty_server_hides_none_at_another(self) -> None:
        self.check("pause-follower:4", closed(SHORT), closed(LONG, server=2), "closed elsewhere")

    def test_two_holders_with_apache_excuse_a_disconnect(self) -> None:
        self.check("packet-loss:5", Counts(overlaps={SHORT: 1}), closed(SHORT))

    def test_two_holders_are_allowed_only_beside_apache(self) -> None:
        overlap = Counts(overlaps={SHORT: 1})
        self.check("blackout:5:three", overlap, overlap, "overlaps")
        self.check("blackout:5:apache-leads", overlap, overlap)
        self.check("blackout:5:apache-leads", Counts(), overlap, "overlaps")

    def test_missed_events_are_compared_in_proportion(self) -> None:
        self.check("kill-leader:1", Counts(missed={WATCHER: 40}), Counts(missed={WATCHER: 48}))
        self.check("kill-leader:1", Counts(missed={WATCHER: 40}), Counts(missed={WATCHER: 49}), "missed")

    def test_events_of_an_expired_watcher_do_not_count(self) -> None:
        apache, ours = (Counts(expired=[WATCHER], missed={WATCHER: count}) for count in (5, 9))
        self.check("blackout:5", apache, ours)


class Decide(unittest.TestCase):
    GOOD, BAD = Attempt(Counts(), Counts()), Attempt(Counts(), closed(LONG))
    STARVED = Attempt(Counts(stall_s=0.3), closed(LONG))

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
        self.check(Outcome.WORSE, *[slow] * 3, *[waits(13, 10)] * 3)
        self.check(Outcome.UNSTEADY, *[slow] * 3, waits(13.6, 10))
        self.check(Outcome.UNSTEADY, slow, slow, *[self.GOOD] * 4)
        self.check(Outcome.WORSE, slow, slow, *[self.STARVED] * 3)

    def test_two_holders_beside_apache_count_like_the_others(self) -> None:
        overlap = Attempt(Counts(), Counts(overlaps={SHORT: 1}))
        self.check(Outcome.WORSE, *[overlap] * 6, schedule="blackout:7:apache-follows")
        self.check(Outcome.UNSTEADY, overlap, self.GOOD, self.GOOD, schedule="blackout:7:apache-follows")

    def test_two_holders_and_failures_need_no_second_attempt(self) -> None:
        self.check(Outcome.WORSE, Attempt(Counts(), Counts(overlaps={SHORT: 1})))
        self.check(Outcome.WORSE, Attempt(Counts(), "server 1 ended"))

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
        self.assertEqual(from_report([SHORT, LONG, WATCHER, mover], seen, began=100, is_mixed=False), expected)

    def test_only_events_around_the_fault_may_come_twice(self) -> None:
        watcher = {"connections": [], "disconnects": [], "expired": 0, "missed": 0, "writes": [[101, 102]]}
        clients = {WATCHER.name: {**watcher, "doubled": [39, 49, 50, 101]}}
        seen = {"clients": clients, "taken": {}, "ended": 110, "stall_s": 0}
        for is_mixed, doubled in ((False, 2), (True, 1)):
            counts = from_report([WATCHER], seen, 100, is_mixed)
            self.assertEqual((counts.doubled, counts.repeated), ({WATCHER: doubled}, 4 - doubled))

    def test_a_seed_makes_the_same_schedules_and_their_names_repeat_them(self) -> None:
        made = schedules.generate(7)
        self.assertGreater(len(made), 200)
        self.assertEqual([parse(str(it)) for it in made], schedules.generate(7))
        self.assertNotEqual(made, schedules.generate(8))

    def test_the_table_has_a_row_for_each_kind_and_length(self) -> None:
        results = [
            report.Result(parse("blackout:1"), Outcome.WORSE, [Attempt(Counts(waits_s={LONG: 1}), closed(LONG))]),
            report.Result(parse("blackout:2"), Outcome.OK, [Attempt(Counts(waits_s={LONG: 2}), Counts())]),
        ]
        row = "| blackout | 1–3 | 1 of 2 | 1 / 0 |" + " 0 / 0 |" * 4 + " 0 / 2 |" + " 0 / 0 |" * 5
        self.assertEqual(report.table(results).splitlines()[2:], [row])

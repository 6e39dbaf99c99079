package main

import (
	"math"
	"sort"
	"time"

	"github.com/anishathalye/porcupine"
)

// A check that takes longer has the result Unknown, which is a failure.
const checkTimeMax = 5 * time.Minute

// The state of one znode. Each starts with value 0 and version 0.
type znode struct {
	value   uint64
	version int
	// The number of executed writes that have a turn.
	turns int
	// After the last answer, the remaining unanswered writes count as lost.
	isOver bool
}

// What is known about an operation besides its line. It only keeps the search from trying every subset of the
// unanswered writes, and excludes no order that could explain the answers.
type step struct {
	operation
	// A write without an answer, a condition or a reader differs from another such write only in its call. So the
	// earliest may as well be the first to be executed. This is its position among them.
	turn int
	// The versions of this znode that an answer attributes to a value.
	reported map[int]bool
}

var model = porcupine.Model{
	Init: func() any { return znode{} },
	Step: func(state, input, _ any) (bool, any) {
		before, op := state.(znode), input.(step)
		after := znode{value: op.value, version: before.version + 1, turns: before.turns}
		holds := op.expected == anyVersion || op.expected == before.version
		switch {
		case before.isOver:
			return op.answer == "nothing", before
		case op.action == "end":
			return true, znode{isOver: true}
		case op.answer == "value":
			return op.value == before.value && op.version == before.version, before
		case op.answer == "refused":
			return !holds, before
		case op.answer == "written":
			return holds && op.version == after.version, after
		case op.expected == anyVersion:
			after.turns++
			return op.turn == before.turns && !op.reported[after.version], after
		default:
			return holds && !op.reported[after.version], after
		}
	},
}

// check reports whether writes and reads after `sync` are linearizable. Any other read may be stale, but not older than
// the call of the session's last such operation, so it counts as called at that time. The exact order within a session
// is left to tests/faults/checker.rs.
func check(history []operation) porcupine.CheckResult {
	byKey := map[uint64][]operation{}
	lastCall := map[uint64]uint64{}
	for _, op := range history {
		if op.action == "read" && op.session != finalSession {
			op.called = lastCall[op.session]
		} else if op.answer != "nothing" {
			lastCall[op.session] = op.called
		}
		if op.action == "write" || op.answer != "nothing" {
			byKey[op.key] = append(byKey[op.key], op)
		}
	}
	for _, operations := range byKey {
		if result := porcupine.CheckOperationsTimeout(model, steps(operations), checkTimeMax); result != porcupine.Ok {
			return result
		}
	}
	return porcupine.Ok
}

// steps converts the operations on one znode.
func steps(operations []operation) []porcupine.Operation {
	const end, never = math.MaxInt64 - 1, math.MaxInt64
	reported := map[int]bool{}
	readAs := map[uint64]int{}
	for _, op := range operations {
		if op.answer == "value" {
			readAs[op.value] = op.version
		}
		if op.answer == "value" || op.answer == "written" {
			reported[op.version] = true
		}
	}
	sort.SliceStable(operations, func(a, b int) bool { return operations[a].called < operations[b].called })
	all := []porcupine.Operation{{Input: step{operation: operation{action: "end"}}, Call: end, Return: end}}
	turns := 0
	for _, op := range operations {
		next, answered := step{op, turns, reported}, int64(op.answered)
		if op.answer == "nothing" {
			answered = never
			if version, isRead := readAs[op.value]; isRead {
				next.answer, next.version = "written", version
			} else if op.expected == anyVersion {
				turns++
			}
		}
		all = append(all, porcupine.Operation{Input: next, Call: int64(op.called), Return: answered})
	}
	return all
}

package main

import (
	"fmt"
	"math"
	"strings"
)

// The session of the reads at the end. It is opened after all answers, and that is a write with a quorum.
const finalSession = math.MaxUint64

// The expected version of a write without a condition.
const anyVersion = -1

// An operation is one line of a file that tests/faults/history.rs has written:
//
//	SESSION KEY CALLED ANSWERED ACTION ANSWER
//
// The times are nanoseconds. ACTION is `read`, `synced-read` or `write VALUE EXPECTED_VERSION`. ANSWER is
// `value VALUE VERSION`, `written VERSION`, `refused` or `nothing`. Each write has a unique value. The lines of a
// session are in the order of its requests.
type operation struct {
	session, key     uint64
	called, answered uint64
	action, answer   string
	value            uint64
	expected         int
	version          int
}

func parse(text string) ([]operation, error) {
	var history []operation
	for number, line := range strings.Split(strings.TrimSpace(text), "\n") {
		op, err := parseLine(strings.NewReader(line))
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", number+1, err)
		}
		history = append(history, op)
	}
	return history, nil
}

func parseLine(line *strings.Reader) (op operation, err error) {
	scan := func(fields ...any) {
		if err == nil {
			_, err = fmt.Fscan(line, fields...)
		}
	}
	scan(&op.session, &op.key, &op.called, &op.answered, &op.action)
	if op.action == "write" {
		scan(&op.value, &op.expected)
	}
	scan(&op.answer)
	switch op.action + " " + op.answer {
	case "read value", "synced-read value":
		scan(&op.value, &op.version)
	case "write written":
		scan(&op.version)
	case "write refused", "write nothing", "read nothing", "synced-read nothing":
	default:
		err = fmt.Errorf("%q cannot be answered by %q", op.action, op.answer)
	}
	return op, err
}

package main

import (
	"testing"

	"github.com/anishathalye/porcupine"
)

func TestVerdicts(t *testing.T) {
	const written = "1 0 10 20 write 7 -1 written 1\n"
	const unanswered = "1 0 10 18446744073709551615 write 7 -1 nothing\n"
	for _, each := range []struct {
		name, history string
		isValid       bool
	}{
		{"a read after sync is fresh", written + "2 0 30 40 synced-read value 7 1", true},
		{"a read after sync is stale", written + "2 0 30 40 synced-read value 0 0", false},
		{"a plain read is stale", written + "2 0 30 40 read value 0 0", true},
		{"a read is older than a sync of its session",
			written + "2 0 22 25 synced-read value 7 1\n2 0 30 40 read value 0 0", false},
		{"a read is older than a later write to another znode",
			written + "2 1 22 25 write 8 -1 written 1\n2 0 30 40 read value 0 0", false},
		{"a write is lost at the end", written + "18446744073709551615 0 30 40 read value 0 0", false},
		{"a value is read before its write", written + "2 0 1 5 read value 7 1", false},
		{"a false condition is refused", written + "2 0 30 40 write 8 0 refused", true},
		{"a true condition is refused", written + "2 0 30 40 write 8 1 refused", false},
		{"a false condition is accepted", written + "2 0 30 40 write 8 0 written 2", false},
		{"an unanswered write is lost", unanswered + "2 0 30 40 write 8 -1 written 1", true},
		{"an unanswered write is executed", unanswered + "2 0 30 40 write 8 -1 written 2", true},
		{"an unanswered write is executed twice", unanswered + "2 0 30 40 write 8 -1 written 3", false},
		{"an unanswered write is undone", unanswered + "2 0 30 40 read value 7 1\n3 0 50 60 synced-read value 0 0", false},
	} {
		history, err := parse(each.history)
		if err != nil {
			t.Fatal(each.name, err)
		}
		if result := check(history); (result == porcupine.Ok) != each.isValid {
			t.Errorf("%s: %s", each.name, result)
		}
	}
}

// Command check gives the histories of the fault tests to Porcupine, a checker of linearizability that we did not
// write. Unlike tests/faults/checker.rs, it sees no zxids, and searches for an order itself.
//
//	check FILE...
//
// Each history must pass, and must fail after one of its reads after `sync` has been made stale. A short history may
// have no read that is fit for that, but at least one history must.
package main

import (
	"fmt"
	"os"

	"github.com/anishathalye/porcupine"
)

func main() {
	failed, plants := false, 0
	for _, path := range os.Args[1:] {
		isPlanted, err := checkFile(path)
		if err != nil {
			fmt.Printf("porcupine: %s: FAILED: %v\n", path, err)
			failed = true
		} else if isPlanted {
			plants++
		}
	}
	if failed {
		os.Exit(1)
	}
	fmt.Printf("porcupine: %d histories pass, and %d of them fail with a planted stale read\n", len(os.Args)-1, plants)
	if plants == 0 {
		os.Exit(1)
	}
}

func checkFile(path string) (isPlanted bool, err error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return false, err
	}
	history, err := parse(string(text))
	if err != nil {
		return false, err
	}
	if result := check(history); result != porcupine.Ok {
		return false, fmt.Errorf("the result is %s", result)
	}
	if !plantStaleRead(history) {
		return false, nil
	}
	if result := check(history); result != porcupine.Illegal {
		return true, fmt.Errorf("with a planted stale read, the result is %s", result)
	}
	return true, nil
}

// plantStaleRead lets a read after `sync` return the version before one that another session had already written. It
// takes the earliest such read, because a rejection has to exhaust all orders of the operations before it.
func plantStaleRead(history []operation) bool {
	writes := map[[2]uint64]operation{}
	for _, op := range history {
		if op.answer == "written" {
			writes[[2]uint64{op.key, uint64(op.version)}] = op
		}
	}
	var read *operation
	var stale operation
	for index, op := range history {
		newest, hasNewest := writes[[2]uint64{op.key, uint64(op.version)}]
		older, hasOlder := writes[[2]uint64{op.key, uint64(op.version - 1)}]
		fits := hasNewest && hasOlder && newest.session != op.session && newest.answered < op.called
		if fits && op.action == "synced-read" && (read == nil || op.called < read.called) {
			read, stale = &history[index], older
		}
	}
	if read != nil {
		read.value, read.version = stale.value, stale.version
	}
	return read != nil
}

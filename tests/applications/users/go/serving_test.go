package zk

import (
	"strings"
	"time"
)

// areServing reports whether all servers serve clients. See install_go_tests in ../../install.sh.
func areServing(servers []string, timeout time.Duration) bool {
	serving := 0
	for _, server := range servers {
		if reply, _ := fourLetterWord(server, "srvr", timeout); strings.Contains(string(reply), "\nMode: ") {
			serving++
		}
	}
	return serving == len(servers)
}

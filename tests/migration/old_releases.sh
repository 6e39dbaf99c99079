#!/usr/bin/env bash
# Replaces the servers of a live ensemble of Apache 3.4 to 3.7 by ringkeeper, one by one, and goes back.
#
#   old_releases.sh [--plain] [RELEASE...]
#
#   RELEASE   3.4, 3.5, 3.6 or 3.7. The default is all of them
#   --plain   without SASL, TLS and dynamic reconfiguration. By default, the servers use all that their release has
#
# Both kinds of servers use the same directory and the same zoo.cfg. The tree has 100,000 znodes, and clients write all
# the time. With both kinds in the ensemble:
# - each kind leads, and is killed;
# - under each leader, a server of the other kind starts with an empty disk;
# - clients send each kind of write that the release has to each server, and newer ones beside 3.4, which must fail;
# - a member becomes an observer, and a participant again.
# No acknowledged write and no session may be lost, and all servers must have the same tree.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
exec "$python" "$here/old_releases.py" "$@"

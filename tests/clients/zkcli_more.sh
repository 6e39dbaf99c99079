#!/usr/bin/env bash
# Plays the transcripts of zkCli that need more than the basic operations: containers, counts (getAllChildrenNumber,
# getEphemerals), persistent watches, quotas, whoami, the configuration node, and the refusal of nodes with a TTL if
# they are not enabled.
#
#   zkcli_more.sh [--client 3.8|3.9] [--rewrite] HOST:PORT
#
# The transcript `ttl` needs a server with extendedTypesEnabled=true: zkcli.sh HOST:PORT ttl
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
exec "$here/zkcli.sh" "$@" container counts add_watch quota whoami config ttl_disabled

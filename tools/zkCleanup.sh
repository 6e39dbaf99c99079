#!/usr/bin/env bash
# zkCleanup.sh of Apache ZooKeeper, carried out by `ringkeeper purge`: same arguments, texts and exit codes.
#
#   zkCleanup.sh -n <count>     removes snapshots and logs that the <count> newest snapshots (3 or more) make superfluous
#
# Variables: ZOOCFGDIR, and ZOOCFG, the name of the configuration file in it, zoo.cfg by default.

. "$(dirname "$(readlink -f "$0")")/zkFunctions.sh" || exit 1
program=$(find_program ringkeeper) || exit 1

if [ "$1" = "--config" ] && [ $# -gt 1 ]; then
  ZOOCFGDIR=$2
  shift 2
fi
ZOOBINDIR=$here
. "$here/zkEnv.sh"
export_environment
config=$ZOOCFG
[ -r "$config" ] || { echo "Error: the configuration file $config cannot be read." >&2; exit 1; }

data=$(value dataDir "$config")
log=$(value dataLogDir "$config")
exec "$program" purge ${log:+"$log"} "$data" "$@"

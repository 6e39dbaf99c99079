#!/usr/bin/env bash
# zkServer.sh of Apache ZooKeeper, carried out by ringkeeper: same arguments, variables, texts and exit codes.
#
#   zkServer.sh [--config <conf-dir>] {start|start-foreground|stop|version|restart|status|print-cmd} [<config-file>]
#
# It also passes ringkeeper's other verbs on, such as check-config, after it has run the environment files.
#
# Variables: ZOOCFGDIR, ZOOCFG, ZOO_LOG_DIR, ZOOPIDFILE, ZOO_DATADIR_AUTOCREATE_DISABLE, and of JAVA_OPTS, SERVER_JVMFLAGS and
# JVMFLAGS every -Dzookeeper.<key>=<value>. The files that zkEnv.sh reads may set them.

. "$(dirname "$(readlink -f "$0")")/zkFunctions.sh" || exit 1
program=$(find_program ringkeeper) || exit 1

if [ "$1" = "--config" ] && [ $# -gt 1 ]; then
  ZOOCFGDIR=$2
  shift 2
fi
ZOOBINDIR=$here
. "$here/zkEnv.sh"
export_environment
export ZOOCFGDIR
ZOO_LOG_DIR=${ZOO_LOG_DIR:-$here/../logs}
export ZOO_LOG_DIR

# The entry point of the image sets this for a script, whose configuration it can check only now.
if [ -n "$RINGKEEPER_ENTRYPOINT" ] && [[ $1 == *start* ]]; then
  "$RINGKEEPER_ENTRYPOINT" --check zkServer.sh "$@" || exit 1
fi

case $1 in
  start | start-foreground | stop | version | restart | status | print-cmd)
    if [ -n "$2" ]; then
      exec "$program" "$1" "$2"
    fi
    exec "$program" "$1"
    ;;
  *)
    [[ $1 == [a-z]* && $1 != help ]] && "$program" help "$1" >/dev/null 2>&1 && exec "$program" "$@"
    # Exit code 0, as ever.
    echo "Usage: $0 [--config <conf-dir>] {start|start-foreground|stop|version|restart|status|print-cmd}" >&2
    ;;
esac

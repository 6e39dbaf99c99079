#!/usr/bin/env bash
# zkEnv.sh of Apache ZooKeeper, without its variables for Java. Scripts source it, and an installation may replace it.
#
#   . zkEnv.sh [--config <conf-dir>]
#
# Sets ZOOBINDIR, ZOOKEEPER_PREFIX, ZOOCFGDIR, ZOOCFG (a path) and ZOO_LOG_DIR. Sources those of these files that exist:
# <conf-dir>/environment and /etc/default/zookeeper, which Debian's package has, <conf-dir>/zookeeper-env.sh and
# <conf-dir>/java.env.

zk_source() {
  [ -f "$1" ] || return 0
  # systemd reads such a line as one value, but a shell takes the second option for a program.
  if grep -q "^[^#\"';]*\(JAVA_OPTS\|JVMFLAGS\)=[^#\"';&|(\`]*[[:blank:]]-" "$1"; then
    echo "Warning: in $1, the value of JAVA_OPTS or JVMFLAGS has no effect: put it in quotes, because it contains a blank" >&2
  fi
  # shellcheck disable=SC1090 # The operator's file.
  . "$1"
}

# shellcheck disable=SC2128 # Without an index, other shells accept it too.
ZOOBINDIR=${ZOOBINDIR:-$(dirname "$(readlink -f "${BASH_SOURCE:-$0}")")}
ZOOKEEPER_PREFIX=$ZOOBINDIR/..

if [ $# -gt 1 ] && [ "$1" = --config ]; then
  ZOOCFGDIR=$2
  shift 2
fi
if [ -z "${ZOOCFGDIR:-}" ]; then
  ZOOCFGDIR=$ZOOKEEPER_PREFIX/conf
  [ -e "$ZOOCFGDIR" ] || ZOOCFGDIR=$ZOOKEEPER_PREFIX/etc/zookeeper
fi

# The slash keeps `.` from searching PATH.
case $ZOOCFGDIR in
  /*) zk_dir=$ZOOCFGDIR ;;
  *) zk_dir=$PWD/$ZOOCFGDIR ;;
esac
# Debian's file names the package's own configuration, wherever it is copied to.
zk_asked_dir=$ZOOCFGDIR zk_asked_file=${ZOOCFG:-}
zk_source "$zk_dir/environment"
case $zk_dir/ in
  */etc/*) zk_source "${zk_dir%/etc/*}/etc/default/zookeeper" ;;
esac
ZOOCFGDIR=$zk_asked_dir ZOOCFG=$zk_asked_file
zk_source "$zk_dir/zookeeper-env.sh"
zk_source "$zk_dir/java.env"

case $ZOOCFG in
  /*) ;;
  */*) [ -f "$ZOOCFG" ] || ZOOCFG=$ZOOCFGDIR/$ZOOCFG ;;
  *) ZOOCFG=$ZOOCFGDIR/${ZOOCFG:-zoo.cfg} ;;
esac
ZOO_LOG_DIR=${ZOO_LOG_DIR:-$ZOOKEEPER_PREFIX/logs}
# shellcheck disable=SC2034 # Tells the programs that they need not read the files.
RINGKEEPER_ENVIRONMENT_READ=1
unset zk_dir zk_asked_dir zk_asked_file
unset -f zk_source

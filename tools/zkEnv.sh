#!/usr/bin/env bash
# zkEnv.sh of Apache ZooKeeper, without its variables for Java. Scripts source it, and an installation may replace it.
#
#   . zkEnv.sh [--config <conf-dir>]
#
# Sets ZOOBINDIR, ZOOKEEPER_PREFIX, ZOOCFGDIR, ZOOCFG (a path) and ZOO_LOG_DIR. Sources those of these files that exist:
# <conf-dir>/environment and /etc/default/zookeeper, which Debian's package has, <conf-dir>/zookeeper-env.sh and
# <conf-dir>/java.env.

# Prints a file as UTF-8 with Unix line ends and without a byte-order mark.
zk_plain_text() {
  case $(od -An -tx1 -N3 "$1") in
    *'ff fe '* | *'fe ff '*) iconv -f UTF-16 -t UTF-8 "$1" ;;
    *'ef bb bf') tail -c +4 "$1" ;;
    *) cat "$1" ;;
  esac | LC_ALL=C sed "s/$(printf '\r')\$//" | tr '\r' '\n'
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

zk_asked_dir=$ZOOCFGDIR zk_asked_file=${ZOOCFG:-}
# In a function, a file's `declare` would make a local variable.
for zk_file in environment default zookeeper-env.sh java.env; do
  # Debian's files name the package's own configuration, wherever they are copied to.
  [ $zk_file != zookeeper-env.sh ] || ZOOCFGDIR=$zk_asked_dir ZOOCFG=$zk_asked_file
  [ $zk_file = java.env ] && zk_dir=$ZOOCFGDIR/ || zk_dir=$zk_asked_dir/
  case $zk_dir in
    /*) ;;
    *) zk_dir=$PWD/$zk_dir ;;
  esac
  if [ $zk_file = default ]; then
    [ "${zk_dir%/etc/*}" != "$zk_dir" ] || zk_dir=$(readlink -f "$zk_dir" || :)/
    [ "${zk_dir%/etc/*}" != "$zk_dir" ] || continue
    zk_file=${zk_dir%/etc/*}/etc/default/zookeeper
  else
    zk_file=$zk_dir$zk_file
  fi
  [ -f "$zk_file" ] || continue
  # systemd reads such a line as one value, but a shell takes the second option for a program.
  if grep -q "^[^#\"';]*\(JAVA_OPTS\|JVMFLAGS\)=[^#\"';&|(\`]*[[:blank:]]-" "$zk_file"; then
    echo "Warning: in $zk_file, the value of JAVA_OPTS or JVMFLAGS has no effect: put it in quotes, because it contains a blank" >&2
  fi
  # shellcheck disable=SC1090,SC1091 # The operator's file.
  if LC_ALL=C grep -qE "$(printf '\r|^\357\273\277|^\377\376|^\376\377')" "$zk_file"; then
    echo "Warning: $zk_file has CR line ends or a byte-order mark, which ringkeeper ignores, but Apache's scripts do not" >&2
    . /dev/fd/9 9<<END
$(zk_plain_text "$zk_file")
END
  else
    . "$zk_file"
  fi
done

case $ZOOCFG in
  /*) ;;
  */*) [ -f "$ZOOCFG" ] || ZOOCFG=$ZOOCFGDIR/$ZOOCFG ;;
  *) ZOOCFG=$ZOOCFGDIR/${ZOOCFG:-zoo.cfg} ;;
esac
ZOO_LOG_DIR=${ZOO_LOG_DIR:-$ZOOKEEPER_PREFIX/logs}
# shellcheck disable=SC2034 # Tells the programs that they need not read the files.
RINGKEEPER_ENVIRONMENT_READ=1
unset zk_file zk_dir zk_asked_dir zk_asked_file
unset -f zk_plain_text

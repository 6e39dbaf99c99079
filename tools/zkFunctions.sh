#!/usr/bin/env bash
# What the scripts beside this one have in common; each sources it. It sets
#
#   here       the directory of the script, links followed
#
# and the functions below. A script that is moved takes this one and zkEnv.sh along.

# Prints the path of a program of ringkeeper: beside the script, as a package installs it, as cargo builds it, or in PATH.
find_program() {
  for candidate in "$here/$1" "$here/../bin/$1" "$here"/../target/{release,debug,try}/"$1"; do
    if [ -x "$candidate" ] && [ ! -d "$candidate" ]; then
      printf '%s\n' "$candidate"
      return
    fi
  done
  command -v "$1" || {
    echo "Error: $1 could not be found beside $0, in ../bin, in ../target or in PATH. In a checkout, build all programs: cargo build --release" >&2
    return 1
  }
}

# Exports what zkEnv.sh has set for the programs. Afterwards, ZOOCFG is the path of the configuration file, even if an
# installation has replaced zkEnv.sh. The caller sources that file, because `declare` in a function is local.
export_environment() {
  if [ -z "$ZOOCFGDIR" ]; then
    ZOOCFGDIR=$here/../conf
    [ -e "$ZOOCFGDIR" ] || ZOOCFGDIR=$here/../etc/zookeeper
  fi
  [[ $ZOOCFG == */* ]] || ZOOCFG=$ZOOCFGDIR/${ZOOCFG:-zoo.cfg}
  # Apache's zkEnv.sh runs the environment files too.
  ! grep -q 'zookeeper-env\.sh' "$here/zkEnv.sh" || export RINGKEEPER_ENVIRONMENT_READ=1
  # Not JAVA_TOOL_OPTIONS and the like: as for a JVM, they count only if the file exports them.
  export "${!ZOO@}" "${!RINGKEEPER@}" "${!KRB5@}" "${!JMX@}" JAVA_HOME JAVA_OPTS JVMFLAGS SERVER_JVMFLAGS CLIENT_JVMFLAGS \
    KAFKA_JMX_PORT HOSTNAME USER LOGNAME TZ NO_COLOR SSL_CERT_FILE
}

# Prints the value of key $1 in the configuration file $2.
value() {
  sed -e $'1s/^\xef\xbb\xbf//' -e 's/[[:space:]]*$//' "$2" | sed -n "s/^[[:space:]]*$1[[:space:]=:][[:space:]=:]*//p" | tail -n 1
}

self=$(readlink -f "$0" 2>/dev/null) || self=$0
here=$(cd "$(dirname "$self")" && pwd) || exit 1

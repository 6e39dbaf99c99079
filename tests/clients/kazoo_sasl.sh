#!/usr/bin/env bash
# Runs kazoo's own tests of SASL logins: with a password and by Kerberos, with right and wrong credentials.
#
#   kazoo_sasl.sh
#
# The script starts new servers on free ports, with the users of kazoo's tests, and a Kerberos key server (KDC).
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
. "$harness/kerberos.sh"

mkdir -p "$target/tmp"
directory=$(mktemp -d "$target/tmp/kazoo.XXXXXX")
at_exit() {
    local code=$? mechanism
    for mechanism in digest kerberos; do
        [ ! -f "$directory/$mechanism/ringkeeper.pid" ] || "$harness/ringkeeper.sh" stop "$directory/$mechanism/zoo.cfg" || code=1
    done
    [ -z "$kdc_pid" ] || kill "$kdc_pid" || code=1
    if [ $code -eq 0 ]; then rm -rf "$directory"; else echo "logs are in $directory"; fi
    exit $code
}
kdc_pid=
trap at_exit EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# test_logins NAME MODULE TESTS: starts a server with this login module in its JAAS file, and runs the tests whose name
# contains TESTS.
test_logins() {
    local place=$directory/$1
    mkdir "$place"
    free_port
    (umask 077 && printf 'Server {\n    %s\n};\n' "$2" >"$place/jaas.conf")
    printf '%s\n' tickTime=2000 "dataDir=$place/data" "clientPort=$port" clientPortAddress=127.0.0.1 maxClientCnxns=0 \
        '4lw.commands.whitelist=*' admin.enableServer=false "java.security.auth.login.config=$place/jaas.conf" \
        authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider >"$place/zoo.cfg"
    "$harness/ringkeeper.sh" start "$place/zoo.cfg" >/dev/null
    "$here/kazoo.sh" --has sasl "127.0.0.1:$port" -k "$3"
}

test_logins digest 'org.apache.zookeeper.server.auth.DigestLoginModule required user_jaasuser="jaas_password";' \
    SASLDigestAuthentication
free_port
start_kdc "$directory" "$port"
test_logins kerberos "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true
    keyTab=\"$directory/server.keytab\" principal=\"zookeeper/localhost@KAZOOTEST.ORG\";" SASLGSSAPIAuthentication

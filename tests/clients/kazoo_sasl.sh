#!/usr/bin/env bash
# Runs kazoo's own tests of SASL logins: with a password and by Kerberos, with right and wrong credentials.
#
#   kazoo_sasl.sh
#
# The script starts new servers on free ports, with the users of kazoo's tests, and a Kerberos key server (KDC).
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
. "$harness/kerberos.sh"
. "$harness/standalone.sh"

# test_logins NAME MODULE TESTS: starts a server with this login module in its JAAS file, and runs the tests whose name
# contains TESTS.
test_logins() {
    (umask 077 && printf 'Server {\n    %s\n};\n' "$2" >"$directory/$1.conf")
    serve "java.security.auth.login.config=$directory/$1.conf" \
        authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider
    "$here/kazoo.sh" --has sasl "127.0.0.1:$port" -k "$3"
}

test_logins digest 'org.apache.zookeeper.server.auth.DigestLoginModule required user_jaasuser="jaas_password";' \
    SASLDigestAuthentication
free_port
start_kdc "$directory" "$port"
test_logins kerberos "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true
    keyTab=\"$directory/server.keytab\" principal=\"zookeeper/localhost@KAZOOTEST.ORG\";" SASLGSSAPIAuthentication

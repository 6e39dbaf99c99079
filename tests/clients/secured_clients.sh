#!/usr/bin/env bash
# Tests secured connections and logins of clients from other projects:
#
# - The C client connects by TLS, and logs in with a right and a wrong password.
# - The C client, kazoo and Apache's Java client try to log in to a server that has no logins. Its answer must end their
#   attempts.
#
# The C client refuses to use TLS and a login on the same connection (ZOOKEEPER-3482). secured.py tests both together,
# with kazoo and Apache's Java client.
#
#   secured_clients.sh
#
# The script starts new servers on free ports.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
. "$harness/standalone.sh"
stores=$repo/tests/golden/tls
# A client that sends more requests than this is in an endless loop. Others send only a few attempts, and pings.
requests_max=100

failed=0
# The time limit of a client in seconds. After a failed login, the C client waits for ever, without further requests.
patience=5
# expect WHAT PATTERN COMMAND...: fails unless the output of the command has a line with PATTERN. Ignores the exit code.
expect() {
    local what=$1 pattern=$2 printed
    shift 2
    printed=$(timeout "$patience" "$@" 2>&1 </dev/null) || true
    if grep -Eq -- "$pattern" <<<"$printed"; then
        echo "passed: $what"
    else
        printf 'FAILED: %s: no line has %s\n%s\n' "$what" "$pattern" "$(tail -n 20 <<<"$printed")"
        failed=1
    fi
}
c_client=$PEERS_DIR/c-client/cli_mt
printf bobsecret >"$directory/bob.secret"
printf wrong >"$directory/wrong.secret"
# log_in FILE: prints the options with which the C client logs in as bob, with the password in FILE.
log_in() { printf '%s\n' --mechlist DIGEST-MD5 --server-fqdn zk-sasl-md5 --user bob --password-file "$directory/$1"; }

(umask 077 && printf 'Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_bob="bobsecret"; };\n' \
    >"$directory/server.conf")
free_port
secured=$port
serve "secureClientPort=$secured" secureClientPortAddress=127.0.0.1 \
    "ssl.keyStore.location=$stores/server.p12" ssl.keyStore.password=changeit \
    "ssl.trustStore.location=$stores/trust.jks" ssl.trustStore.password=changeit \
    authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider \
    "java.security.auth.login.config=$directory/server.conf"
mapfile -t right < <(log_in bob.secret)
mapfile -t wrong < <(log_in wrong.secret)
expect "the C client by TLS" '^\s+zookeeper$' \
    "$c_client" --host "localhost:$secured" --ssl "$stores/ca.pem,$stores/bob.pem,$stores/bob.pem," --cmd 'ls /'
expect "the C client with a password" '^\s+zookeeper$' "$c_client" --host "127.0.0.1:$port" "${right[@]}" --cmd 'ls /'
expect "the C client with a wrong password" 'SASL: Processed response .* rc=-115' \
    "$c_client" --debug --host "127.0.0.1:$port" "${wrong[@]}" --cmd 'ls /'

requests() { timeout 5 bash -c "exec 3<>/dev/tcp/127.0.0.1/$port && printf mntr >&3 && cat <&3" | sed -n 's/^zk_packets_received\t//p'; }
# expect_end WHAT PATTERN COMMAND...: like expect, but also fails if the client sends more than $requests_max requests.
expect_end() {
    local before asked
    before=$(requests)
    expect "$@"
    asked=$(($(requests) - before))
    if [ $asked -gt $requests_max ]; then
        echo "FAILED: $1: $asked requests"
        failed=1
    fi
}
serve
printf 'Client { org.apache.zookeeper.server.auth.DigestLoginModule required username="bob" password="bobsecret"; };\n' \
    >"$directory/client.conf"
expect_end "the C client at a server without logins" 'SASL authentication failed' \
    "$c_client" --host "127.0.0.1:$port" "${right[@]}" --cmd 'ls /'
patience=30
expect_end "Apache's Java client at a server without logins" 'state:AuthFailed' \
    java -Dorg.slf4j.simpleLogger.defaultLogLevel=off -Dzookeeper.fips-mode=false \
    "-Djava.security.auth.login.config=$directory/client.conf" -cp "$("$harness/apache.sh" classpath 3.9)" \
    org.apache.zookeeper.ZooKeeperMain -server "127.0.0.1:$port" -timeout 6000 ls /
kazoo='
import sys
from kazoo.client import KazooClient
login = {"mechanism": "DIGEST-MD5", "username": "bob", "password": "bobsecret"}
client = KazooClient(hosts=sys.argv[1], sasl_options=login)
client.start(timeout=10)
client.exists("/")'
expect_end "kazoo at a server without logins" 'AuthFailedError' "$python" -c "$kazoo" "127.0.0.1:$port"
exit $failed

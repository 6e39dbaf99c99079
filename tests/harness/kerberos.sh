# Functions for tests with Kerberos logins, which start a realm on loopback. Other scripts source this file.

# start_kdc DIRECTORY PORT: starts a Kerberos key server (KDC) for the realm KAZOOTEST.ORG, and sets kdc_pid. Exports
# $KRB5_CONFIG, $KRB5_TEST_ENV and $KRB5CCNAME, with which clients, servers and kazoo's tests find the realm.
# DIRECTORY/client.keytab has the key of `client`, and DIRECTORY/server.keytab has the keys of the service `zookeeper`
# on this machine.
start_kdc() {
    local principal
    export KRB5_CONFIG=$1/krb5.conf KRB5_KDC_PROFILE=$1/kdc.conf KRB5_TEST_ENV=$1 KRB5CCNAME=FILE:$1/tickets
    cat >"$KRB5_CONFIG" <<EOF
[libdefaults]
  default_realm = KAZOOTEST.ORG
  dns_lookup_kdc = false
  dns_canonicalize_hostname = false
  rdns = false
  udp_preference_limit = 1
[realms]
  KAZOOTEST.ORG = {
    kdc = 127.0.0.1:$2
  }
[domain_realm]
  localhost = KAZOOTEST.ORG
EOF
    cat >"$KRB5_KDC_PROFILE" <<EOF
[kdcdefaults]
  kdc_listen = 127.0.0.1:$2
  kdc_tcp_listen = 127.0.0.1:$2
[realms]
  KAZOOTEST.ORG = {
    database_name = $1/principal
    key_stash_file = $1/stash
    supported_enctypes = aes256-cts:normal
  }
[logging]
  kdc = FILE:$1/kdc.log
EOF
    PATH=$PATH:/usr/sbin
    kdb5_util create -s -r KAZOOTEST.ORG -P master >"$1/setup.log" 2>&1
    for principal in client zookeeper/127.0.0.1 zookeeper/localhost; do
        kadmin.local -q "addprinc -randkey $principal"
    done >>"$1/setup.log" 2>&1
    kadmin.local -q "ktadd -k \"$1/client.keytab\" client" >>"$1/setup.log" 2>&1
    kadmin.local -q "ktadd -k \"$1/server.keytab\" zookeeper/127.0.0.1 zookeeper/localhost" >>"$1/setup.log" 2>&1
    krb5kdc -n >>"$1/setup.log" 2>&1 &
    kdc_pid=$!
    local deadline=$((SECONDS + 10))
    until (exec 3<>"/dev/tcp/127.0.0.1/$2") 2>/dev/null; do
        if ! is_running "$kdc_pid" || [ $SECONDS -ge $deadline ]; then
            cat "$1/setup.log" "$1/kdc.log" >&2
            return 1
        fi
        sleep 0.1
    done
}

# add_principals DIRECTORY LIFE PRINCIPAL...: adds principals to the realm in DIRECTORY. Their tickets last for LIFE,
# and their keys are in DIRECTORY/servers.keytab.
add_principals() {
    local directory=$1 life=$2 principal
    shift 2
    for principal in "$@"; do
        kadmin.local -q "addprinc -randkey -maxlife \"$life\" $principal"
        kadmin.local -q "ktadd -k \"$directory/servers.keytab\" $principal"
    done >>"$directory/setup.log" 2>&1
}

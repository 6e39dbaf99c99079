#!/usr/bin/env bash
# Runs the commands of docs/installing.md for the tarball on a Debian without ZooKeeper. Then switches the audit log on.
#
#   service.sh ARCHIVE ROOT
#
# ROOT is the directory of a Debian that install.sh has made. The script does not change it.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../../harness/env.sh"
. "$here/machine.sh"

boot "$2" "$(dirname "$1")"
inside dpkg -P zookeeperd zookeeper >/dev/null 2>&1
/usr/bin/python3 "$here/page.py" "$repo/docs/installing.md#Tarball" /packages \
    nsenter --target "$leader" --all -- || fail "the page does not work"
inside /opt/ringkeeper/bin/ringkeeper status || fail "the service does not answer"
inside /opt/ringkeeper/bin/ringkeeper-cli get /greeting || fail "the service does not have the data of the first server"
inside sh -c 'echo audit.enable=true >>/etc/zookeeper/conf/zoo.cfg && systemctl restart ringkeeper' ||
    fail "the service does not start with an audit log"
inside test -s /var/log/zookeeper/zookeeper_audit.log || fail "the audit log is not in /var/log/zookeeper"

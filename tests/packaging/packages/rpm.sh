#!/usr/bin/env bash
# Installs the .rpm on a machine with systemd, runs its service, upgrades it, and removes it. The machine is a Debian,
# so rpm cannot check the dependencies.
#
#   rpm.sh PACKAGE ROOT
#
# ROOT is the directory of a Debian that install.sh has made. The script does not change it.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../../harness/env.sh"
# shellcheck source=tests/packaging/packages/machine.sh
. "$here/machine.sh"

pid() { inside systemctl show --property MainPID --value zookeeper; }
has_data() { [[ $(inside /usr/share/zookeeper/bin/zkCli.sh get /fruit) == *apple* ]] || fail "the znode is lost"; }

boot "$2" "$(dirname "$1")"
package=/packages/$(basename "$1")
inside dpkg -P zookeeperd zookeeper >/dev/null 2>&1
# The scripts of the package must create this user.
inside sh -c '! getent passwd zookeeper || userdel zookeeper'

echo "the service runs"
inside rpm --install --nodeps "$package"
inside systemctl enable --now ringkeeper || fail "the service does not start"
inside ringkeeper-cli create /fruit apple
inside /usr/share/zookeeper/bin/zkServer.sh status

echo "an upgrade restarts it, and keeps the configuration"
before=$(pid)
inside sh -c 'echo snapCount=5000 >>/etc/zookeeper/conf/zoo.cfg'
inside rpm --reinstall --nodeps "$package"
[ "$(pid)" != "$before" ] || fail "the upgrade did not restart the server"
inside grep -q snapCount=5000 /etc/zookeeper/conf/zoo.cfg || fail "the configuration is replaced"
has_data

echo "its removal stops it, and keeps the data"
inside rpm --erase ringkeeper
! inside pgrep -x ringkeeper || fail "the server still runs"
inside rpm --install --nodeps "$package"
inside systemctl start ringkeeper
has_data

echo "it is installed beside Bigtop's package, and keeps that configuration when the other is removed"
inside rpm --erase ringkeeper
inside rm -rf /etc/zookeeper
rpmbuild -bb --quiet --define "_topdir $directory/bigtop" --define "_dbpath $directory/bigtop/db" "$here/bigtop.spec"
inside sh -c 'cat >/bigtop.rpm' <"$directory/bigtop/RPMS/noarch/zookeeper-1-1.noarch.rpm"
inside rpm --install --nodeps /bigtop.rpm
inside sh -c 'echo snapCount=6000 >>/etc/zookeeper/conf/zoo.cfg'
inside rpm --install --nodeps "$package" || fail "the packages conflict"
inside rpm --erase zookeeper
inside grep -q snapCount=6000 /etc/zookeeper/conf/zoo.cfg || fail "Bigtop's configuration is lost"
inside systemctl start ringkeeper
has_data

#!/usr/bin/env bash
# Makes an image with Apache's server and the paths of Bitnami's image, from Debian's packages.
#
#   apache_image.sh ARCHIVE JARS    JARS is the directory with the jars of Apache ZooKeeper 3.9
#
# The image has Bitnami's variables that its chart sets for an ensemble without logins and TLS.
set -euo pipefail

archive=$1 jars=$2
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
mkdir "$root"

release=$(. /etc/os-release && printf '%s' "$VERSION_CODENAME")
# The shell closes file 9 for mmdebstrap, which passes an open file to a shell by its number.
mmdebstrap --quiet --variant=extract --include=bash,busybox-static,coreutils,netcat-openbsd,openjdk-17-jre-headless \
    "$release" "$work/root.tar" 9>&-
tar -C "$root" -xf "$work/root.tar" --exclude='./dev/*' --exclude='./usr/share/doc/*' --exclude='./usr/share/locale/*'
cd "$root"
ln -sf bash bin/sh
ln -sf nc.openbsd bin/nc
for applet in $(bin/busybox --list); do
    [ -e "bin/$applet" ] || [ -e "usr/bin/$applet" ] || ln -s /bin/busybox "bin/$applet"
done
# Other containers of the node do not need Debian's users.
echo 'hosts: files dns' >etc/nsswitch.conf
mkdir -p opt/bitnami/zookeeper/{conf,logs,lib} opt/bitnami/scripts/zookeeper bitnami/zookeeper
cp "$jars"/*.jar opt/bitnami/zookeeper/lib

cat >entrypoint.sh <<'END'
#!/bin/bash
set -euo pipefail
data=/bitnami/zookeeper/data
mkdir -p $data
[ -s $data/myid ] || echo "$ZOO_SERVER_ID" >$data/myid
{
    printf '%s\n' dataDir=$data "clientPort=$ZOO_PORT_NUMBER" "tickTime=$ZOO_TICK_TIME" "initLimit=$ZOO_INIT_LIMIT" \
        "syncLimit=$ZOO_SYNC_LIMIT" "maxClientCnxns=$ZOO_MAX_CLIENT_CNXNS" \
        "4lw.commands.whitelist=$ZOO_4LW_COMMANDS_WHITELIST" admin.enableServer=false
    for server in $ZOO_SERVERS; do echo "server.${server##*::}=${server%::*};$ZOO_PORT_NUMBER"; done
} >/opt/bitnami/zookeeper/conf/zoo.cfg
exec "$@"
END
cat >run.sh <<'END'
#!/bin/bash
exec /usr/lib/jvm/java-17-openjdk-*/bin/java -Xmx128m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 \
    -cp '/opt/bitnami/zookeeper/lib/*' org.apache.zookeeper.server.quorum.QuorumPeerMain /opt/bitnami/zookeeper/conf/zoo.cfg
END
cat >opt/bitnami/scripts/zookeeper/healthcheck.sh <<'END'
#!/bin/bash
[ "$(echo ruok | timeout 2 nc -w 2 localhost "$ZOO_PORT_NUMBER")" = imok ]
END
chmod +x entrypoint.sh run.sh opt/bitnami/scripts/zookeeper/healthcheck.sh
chmod -R a+rX opt
mkdir -p -m 1777 tmp

umoci init --layout "$work/image"
umoci new --image "$work/image:1"
umoci insert --image "$work/image:1" "$root" /
umoci config --image "$work/image:1" --config.entrypoint /entrypoint.sh --config.cmd /run.sh \
    --config.env PATH=/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin
tar -C "$work/image" -cf "$archive" .

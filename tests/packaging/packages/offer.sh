#!/usr/bin/env bash
# A hook of mmdebstrap: downloads packages and their dependencies to /srv/debian of a new Debian, so that apt can
# install them there without a network.
#
#   offer.sh ROOT PACKAGE...
set -euo pipefail

root=$1
shift
export APT_CONFIG=$MMDEBSTRAP_APT_CONFIG
rm -f "$root"/var/cache/apt/archives/*.deb
apt-get -qq --yes --download-only install "$@"
mkdir "$root/srv/debian"
mv "$root"/var/cache/apt/archives/*.deb "$root/srv/debian"
cd "$root/srv/debian"
dpkg-scanpackages --multiversion . >Packages

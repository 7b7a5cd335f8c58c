#!/bin/sh
# Give the release in /srv/dist a higher version, so that install.sh upgrades to it. This script runs on a host.
set -eu
cd /srv/dist
tree=$(mktemp -d)
set -- weave_*.deb
dpkg-deb --raw-extract "$1" "$tree"
sed -i 's/^Version: .*/&.1/' "$tree/DEBIAN/control"
find "$tree" -path '*/site-packages/weave/__init__.py' -exec sed -i 's/^\(__version__ = ".*\)"$/\1.1"/' {} +
dpkg-deb --root-owner-group -Znone --build "$tree" "$1"
sha256sum "$1" > SHA256SUMS
rm -r "$tree"

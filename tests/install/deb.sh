#!/bin/sh
# Install, configure, run, update and remove the Debian package, in a fresh system: make test-install
set -eu
export DEBIAN_FRONTEND=noninteractive
apt-get update -qq
apt-get install -y -qq --no-install-recommends texlive-binaries >/dev/null  # it also has /usr/bin/weave
apt-get install -y -qq --no-install-recommends ./dist/weave_*_"$(dpkg --print-architecture)".deb
exec tests/install/booted.sh tests/install/deb-service.sh

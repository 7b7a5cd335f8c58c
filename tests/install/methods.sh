#!/bin/sh
# Prepare a fresh Debian 13 for removal.sh, whose hosts have no route to a package index: make test-install
set -eu
export DEBIAN_FRONTEND=noninteractive
apt-get update -qq
apt-get install -y -qq --no-install-recommends systemd systemd-sysv dbus iproute2 nftables kmod busybox-static iptables \
    docker.io docker-cli docker-compose python3 python3-venv >/dev/null
apt-get satisfy -y -qq --no-install-recommends "$(dpkg-deb --field dist/weave_*_"$(dpkg --print-architecture)".deb Depends)" >/dev/null
PYTHON=$(scripts/python.sh) && export PYTHON
"$PYTHON" -m venv /root/tools
/root/tools/bin/pip install --quiet pipx uv
/root/tools/bin/pip download --quiet --dest /root/wheels pip dist/weave_network-*_"$(uname -m)".whl
exec unshare --net tests/install/removal.sh "$@"

#!/bin/sh
# Turn a fresh Debian 13 into the disk of a host, with systemd, Docker and the dependencies of weave's package.
set -eu
export DEBIAN_FRONTEND=noninteractive
apt-get update -qq
apt-get install -y -qq --no-install-recommends systemd systemd-sysv dbus iproute2 python3 nftables kmod \
    docker.io docker-cli docker-compose iptables >/dev/null
echo 'Acquire::Retries "0";' > /etc/apt/apt.conf.d/offline
systemctl --quiet set-default multi-user.target
# The hosts share the kernel of the test machine, and must not configure it.
systemctl --quiet mask systemd-sysctl.service systemd-binfmt.service systemd-modules-load.service console-getty.service
: > /etc/machine-id
rm -rf /root/weave /var/cache/apt/archives/*.deb

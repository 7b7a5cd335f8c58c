#!/bin/sh
# Serve one ssh connection on standard input, with the files of a host: host.sh DIRECTORY PROGRAMS SSHD...
# ssh runs this script as its ProxyCommand, in new mount and network namespaces.
set -eu
cd "$1"
[ ! -e off ] || exit 1
mount --bind "$2" run/programs  # the mounts below may hide the checkout
shift 2
mount -t overlay -o "lowerdir=$PWD/etc:/etc" overlay /etc
for place in home opt run srv var/tmp usr/local; do mount --rbind "$place" "/$place"; done
mount --bind .. /run/world
exec "$@" -i -f /etc/sshd_config

#!/bin/sh
# Give this mount namespace the files of a new host, then wait. Arguments: an empty directory, the host name, /etc/hosts.
set -e
directory=$1
mount -t tmpfs none "$directory"
cd "$directory"
mkdir -p etc etc.work local local.work run/netns run/systemd/system
mount -t overlay none -o lowerdir=/etc,upperdir=etc,workdir=etc.work /etc
mount -t overlay none -o lowerdir=/usr/local,upperdir=local,workdir=local.work /usr/local
mount --rbind /run/netns run/netns
mount --rbind run /run
rm -rf /etc/weave /etc/hosts /etc/resolv.conf
echo "$3" > /etc/hosts
echo nameserver 127.0.0.9 > /etc/resolv.conf
echo "$2" > /proc/sys/kernel/hostname
echo ready
exec sleep infinity

#!/bin/sh
# Mount a host's file systems, and become its systemd: boot.sh BASE DISK SHARED NAME NAMESERVER
# This script runs as process 1 of new namespaces. DISK keeps the host's changes of BASE. SHARED appears as /srv.
set -eu
base=$1 disk=$2 shared=$3
mkdir -p "$disk/upper" "$disk/work" "$disk/root" "$disk/docker"
mount -t overlay -o "lowerdir=$base,upperdir=$disk/upper,workdir=$disk/work" overlay "$disk/root"
cd "$disk/root"
mkdir -p var/lib/docker
mount --bind "$disk/docker" var/lib/docker  # Docker's overlays cannot lie on another overlay
mount --bind "$shared" srv
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
mkdir dev/net dev/pts
for device in null zero full random urandom tty net/tun; do
    touch "dev/$device"
    mount --bind "/dev/$device" "dev/$device"
done
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
echo "$4" > etc/hostname
echo "127.0.0.1 localhost $4" > etc/hosts
echo "nameserver $5" > etc/resolv.conf
echo 0 > proc/sys/net/ipv4/ip_forward  # a new namespace inherits the setting
pivot_root . mnt
PATH=/usr/sbin:/usr/bin
umount --lazy /mnt
mount --make-rshared /
exec env -i container=booted /lib/systemd/systemd --log-target=journal

#!/bin/busybox sh
# shellcheck shell=dash
# The init process of the guest. It mounts the host's file system below an overlay, and runs the script `command` of a
# directory that it shares with the host. machine.py writes /settings.
set -e
/bin/busybox --install -s /bin
# shellcheck disable=SC1091
. /settings
for module in /modules/*; do [ ! -e "$module" ] || insmod "$module"; done

mkdir -p /host /overlay /root
mount_host /host
mount -t tmpfs tmpfs /overlay
mkdir /overlay/upper /overlay/work
mount -t overlay -o lowerdir=/host,upperdir=/overlay/upper,workdir=/overlay/work overlay /root
cd /root
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t devtmpfs devtmpfs dev
mount -t tmpfs tmpfs run
mkdir -p dev/pts dev/shm lib/modules run/guest
mount -t devpts devpts dev/pts
mount -t tmpfs tmpfs dev/shm
mount -o bind ".$KERNEL_TREE/lib/modules" lib/modules
mount_shared run/guest

ln -s /proc/self/fd dev/fd
ln -s fd/0 dev/stdin
ln -s fd/1 dev/stdout
ln -s fd/2 dev/stderr
rm -rf etc/netns  # labs of the host would change these files while the guest runs
hostname guest
ip link set lo up
cp /bin/busybox run
# On a booted system, udev creates /dev/net/tun before its module is loaded.
exec switch_root /root /bin/bash -c '
    cd /run/guest
    /sbin/modprobe tun
    bash command < /dev/null >> output 2>&1
    echo $? > status
    /run/busybox poweroff -f'

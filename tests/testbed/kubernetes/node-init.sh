#!/usr/bin/env bash
# PID 1 of a node: node-init.sh NAME DISK IMAGES KUBELET-OPTION...
# DISK holds the node's configuration, and the directories that outlast a crash. IMAGES holds image archives.
set -euo pipefail
node=$1 disk=$2 images=$3
shift 3

# bind SOURCE TARGET: mount a directory of the node's disk.
bind() {
    mkdir -p "$disk/$1" "$2"
    mount --bind "$disk/$1" "$2"
}

# overlay DIRECTORY: give the node its own copy of a directory of the machine, for the node's mount points.
# If a program of the machine deletes or replaces a mount point, the kernel unmounts it in all mount namespaces.
# All nodes would then share the machine's /var/lib/weave, for example.
overlay() {
    local layers=/run/overlays$1
    mkdir -p "$layers/upper" "$layers/work"
    mount -t overlay -o "lowerdir=$1,upperdir=$layers/upper,workdir=$layers/work" overlay "$1"
}

echo "$node" > /proc/sys/kernel/hostname
mount -t proc proc /proc
# A new sysfs shows the devices of this network namespace, but hides the cgroup mounts.
mkdir -p "$disk/cgroup"
mount --rbind /sys/fs/cgroup "$disk/cgroup"
mount -t sysfs sysfs /sys
mount --rbind "$disk/cgroup" /sys/fs/cgroup
umount --lazy "$disk/cgroup"
mount -t tmpfs tmpfs /run
mkdir -p /run/netns /run/lock
for directory in /etc /opt /var/lib /var/log; do overlay "$directory"; done

bind kubelet /var/lib/kubelet
bind containerd /var/lib/containerd
bind weave /var/lib/weave
bind cni-lib /var/lib/cni
bind cni-etc /etc/cni
bind cni-opt /opt/cni
bind log/pods /var/log/pods
bind log/containers /var/log/containers
mount --bind "$disk/hosts" /etc/hosts
mount --bind "$disk/resolv.conf" /etc/resolv.conf
mount --make-rshared /
# As on k3s and RKE2 without their own pod network, /opt/cni/bin starts empty (k3s-io/k3s#219, rancher/rke2#7981).
mkdir -p /etc/cni/net.d /opt/cni/bin /var/lib/kubelet/manifests

sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.rp_filter=0
sysctl -qw --ignore net.bridge.bridge-nf-call-iptables=1

containerd --config "$(dirname "$0")/containerd.toml" &> "$disk/log/containerd.log" &
for _ in $(seq 300); do
    if ctr version &> /dev/null; then break; fi
    sleep 0.1
done
for archive in "$images"/*.tar; do ctr --namespace k8s.io images import "$archive"; done
kubelet --config="$disk/kubelet.json" "$@" &> "$disk/log/kubelet.log" &
kube-proxy --config="$disk/kube-proxy.json" &> "$disk/log/kube-proxy.log" &

# As PID 1, the shell reaps orphans while it waits.
while sleep 3600; do :; done

#!/bin/sh
# Start a Nomad agent in its new mount namespace: agent.sh NOMAD CONFIGURATION
# The agent gets no cgroups, so that it creates none on the machine. Its mounts in /run/netns still reach the router.
set -e
mount --make-rprivate /sys
umount --recursive --lazy /sys/fs/cgroup
mount -t sysfs sysfs /sys
exec "$1" agent -config "$2"

#!/usr/bin/env bash
# Run the router from its image on two hosts with Podman, as the manual says, and replace the image while containers
# talk: tests/install/containers.sh ARCHIVE, with the archive that deploy/image.sh leaves. Needs root and podman.
#
# A host has namespaces of its own for network, mounts and its name, and a store of images of its own.
set -euo pipefail
archive=$(realpath "$1")
example=$(cd "$(dirname "$0")/../.." && pwd)/examples/containers/weave
image=weave.local/weave:$(sed -n 's/^__version__ = "\(.*\)"$/\1/p' "$(dirname "$0")/../../weave/__init__.py")
lab=boxed$$
place=$(mktemp -d /tmp/XXXX)
declare -A init

beside() {  # beside PID: the processes with the mounts of this one
    local process mounts; mounts=$(readlink "/proc/$1/ns/mnt")
    for process in /proc/[0-9]*; do
        if [ "$(readlink "$process/ns/mnt")" = "$mounts" ]; then echo "${process#/proc/}"; fi
    done
}

finish() {
    status=$?
    for host in "${!init[@]}"; do
        on "$host" podman rm --all --force --time=0 >/dev/null 2>&1 || true
        while others=$(beside "${init[$host]}" | grep -vx "${init[$host]}"); do  # podman leaves a service behind
            # shellcheck disable=SC2086
            kill $others 2>/dev/null || true
            sleep 0.2
        done
        kill "${init[$host]}"
        wait "${init[$host]}" 2>/dev/null || true
        ip netns del "$lab-$host"
    done
    ip link del "$lab"
    rm -rf --one-file-system "$place"
    [ $status = 0 ] || echo "containers: failed" >&2
    exit $status
}
trap finish EXIT

on() {  # on HOST COMMAND...
    local host=$1; shift
    nsenter --target="${init[$host]}" --net --mount --uts env "PATH=$place/$host/bin:$PATH" "$@"
}

up() {  # up HOST NUMBER
    mkdir -p "$place/$1/bin"
    ip netns add "$lab-$1"
    ip link add "$lab-$2" type veth peer name eth0 netns "$lab-$1"
    ip link set "$lab-$2" up master "$lab"
    ip -n "$lab-$1" link set lo up
    ip -n "$lab-$1" link set eth0 up
    ip -n "$lab-$1" address add "192.0.2.$2/24" dev eth0
    nsenter --net="/run/netns/$lab-$1" unshare --mount --uts --propagation=private sh -c '
        hostname "$1"
        for private in /etc/weave /var/lib/weave /run/weave /run/netns /run/podman \
            /etc/systemd/system /etc/containers/networks /usr/local/lib/netavark; do
            mkdir -p $private && mount -t tmpfs tmpfs $private
        done
        mount --make-rshared /run/netns
        touch "$0"; exec sleep 3600' "$place/$1/ready" "$1" &
    init[$1]=$!
    until [ -e "$place/$1/ready" ]; do sleep 0.1; done
    # Podman would raise the limits beyond ours, which a root without CAP_SYS_RESOURCE cannot.
    echo "[containers]
default_ulimits = [\"nofile=$(ulimit -Hn):$(ulimit -Hn)\", \"nproc=1024:1024\"]" \
        > "$place/$1/containers.conf"
    cat > "$place/$1/bin/podman" <<END
#!/bin/sh
export CONTAINERS_CONF=$place/$1/containers.conf
exec /usr/bin/podman --root=$place/$1/root --runroot=$place/$1/run --tmpdir=$place/$1/tmp --storage-driver=vfs \\
    --cgroup-manager=cgroupfs --events-backend=file "\$@"
END
    install -m 755 "$example" "$place/$1/bin/weave"
    chmod +x "$place/$1/bin/podman"
    on "$1" podman load --quiet --input="$archive" >/dev/null
}

wait_for() {
    for _ in $(seq 120); do if "$@"; then return; fi; sleep 0.5; done
    echo "containers: never became true: $*" >&2
    exit 1
}

is_whole() {
    on host1 weave check | grep 'ok: 2 hosts'
}

inside() {  # inside HOST CONTAINER COMMAND...
    local host=$1 pid; pid=$(on "$1" podman inspect --format '{{.State.Pid}}' "$2"); shift 2
    nsenter --target="$pid" --net "$@"
}

ip link add "$lab" up arp off type bridge  # the machine itself may have an address of that subnet
up host1 1
up host2 2
echo "containers: the routers start"
on host1 weave launch
on host1 /usr/local/lib/netavark/weave info | grep -q api_version
on host1 test -e /etc/systemd/system/podman-restart.service.wants/weave-containers.service
on host2 sh -c 'cat > /etc/weave/password' < <(on host1 cat /etc/weave/password)
on host2 weave launch 192.0.2.1
for number in 1 2; do
    on "host$number" podman run --detach --network=none --name="web$number" --hostname="web$number" "$image" sleep 3600 >/dev/null
    on "host$number" weave attach "web$number"
done
other=$(on host1 weave dns-lookup web2)
wait_for inside host1 web1 ping -q -c 1 -W 1 "$other"
name=$(inside host1 web1 dig "@$(on host1 weave report --format DNS.Address | cut -d: -f1)" +short web2.weave.local)
[ "$name" = "$other" ]
echo "containers: web1 reaches web2 at $other, by name too"

on host1 podman tag "$image" weave.local/weave:new
inside host1 web1 env --default-signal=INT ping -q -i 0.05 -w 120 "$other" > "$place/ping" &
ping=$!
sleep 1
on host1 env IMAGE=weave.local/weave:new weave launch
on host1 podman inspect --format '{{.ImageName}}' weave | grep -q :new
wait_for is_whole
kill -INT "$(pgrep -P $ping)"
wait $ping || true
grep ' 0% packet loss' "$place/ping"

#!/usr/bin/env bash
# Run the router in a container of Docker, as docs/install.md says: the wrapper script, a restart, and a power cut.
#
#   tests/install/docker-container.sh ARCHIVE [DOCKERD]      ARCHIVE is a release's Docker archive. Needs root.
#
# The host has its own namespaces. Its disk is an overlay of /etc and /var/lib, which outlasts the power cut.
set -euo pipefail
project=$(cd "$(dirname "$0")/../.." && pwd)
export PATH=$PATH:$project/build/programs/bin:/usr/sbin RUNTIME=docker
archive=$(realpath "$1")
dockerd=$(realpath "${2:-$(command -v dockerd)}")
disk=$(mktemp -d)

step() { echo "docker-container: $SECONDS s: $*"; }
on() { timeout 180 nsenter --target="$init" --net --mount --pid --wdns="$disk/home" "$@"; }
weave() { on sh "$disk/weave" "$@"; }

wait_for() {
    local deadline=$((SECONDS + 120))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || { step "never became true: $*" >&2; exit 1; }
        sleep 0.3
    done
}

boot() {
    rm -f "$disk/up"
    # shellcheck disable=SC2016
    unshare --net --mount --pid --fork --kill-child --mount-proc bash -ec '
        mount -t tmpfs none /run && mkdir /run/cgroup
        mount --rbind /sys/fs/cgroup /run/cgroup && mount -t sysfs none /sys && mount --move /run/cgroup /sys/fs/cgroup
        for path in /etc /var/lib; do
            mkdir -p "$0/upper$path" "$0/work$path"
            mount -t overlay none -o "lowerdir=$path,upperdir=$0/upper$path,workdir=$0/work$path" $path
        done
        mount --make-rshared /
        rm -f /etc/resolv.conf && echo "nameserver 192.0.2.1" > /etc/resolv.conf
        ip link set lo up && ip link add eth0 up type bridge && ip address add 192.0.2.1/24 dev eth0
        touch "$0/up"
        "$1" --data-root="$0/docker" & wait' "$disk" "$dockerd" </dev/null >"$disk/log" 2>&1 &
    machine=$!
    wait_for test -e "$disk/up"
    init=$(pgrep -P $machine)
    wait_for on docker version
}

cut_power() { kill -KILL "$init"; wait "$machine" 2>/dev/null || true; }

finish() {
    local status=$?
    set +e
    if [ $status != 0 ]; then tail -n 30 "$disk/log"; on docker logs --tail=30 weave; fi
    cut_power
    rm -rf --one-file-system "$disk"
    exit $status
}
trap finish EXIT

addresses() { on docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' {shop,blog}{1,2}; }
has_previous_addresses() { [ "$(addresses)" = "$before" ]; }
resolves() { on docker exec shop1 /busybox nslookup -type=a shop2.weave.local | grep 'Address.* 10\.'; }

mkdir "$disk/home"
boot
step "Docker $(on docker version --format '{{.Server.Version}}') loads the image"
image=$(on docker load --quiet --input="$archive" | awk 'END { print $NF }')
on docker run --rm --network=none "$image" cat /opt/weave/share/weave/examples/containers/weave > "$disk/weave"
weave launch
busybox=$(find "$project"/build/programs/root/{usr/,}bin/busybox /bin/busybox -print -quit 2>/dev/null || true)
tar -C "${busybox%/*}" -c busybox | on docker import -c 'CMD ["/busybox", "sleep", "3600"]' - box >/dev/null
on docker network create -d weave --ipam-driver=host-local --subnet=10.42.7.0/24 shop >/dev/null
on docker network create -d weaveworks/net-plugin:latest --ipam-driver=weave --subnet=10.42.8.0/24 blog >/dev/null
for name in {shop,blog}{1,2}; do on docker run -d --restart=unless-stopped --network="${name%?}" --name=$name box >/dev/null; done
on docker create --network=shop --ip=10.42.7.99 --name=scripted box >/dev/null
before=$(addresses)

step "the wrapper reads a file and standard input, and shows the log"
policy='{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: db}, spec: {podSelector: {}}}'
echo "$policy" > "$disk/my policy.yaml"
weave policy apply "../my policy.yaml" --watch 1s
weave policy apply - --watch 1s <<< "${policy/db/web}"
[ "$(weave logs -n 3 | wc -l)" = 3 ]

step "the router's container restarts"
wait_for resolves
on docker restart weave >/dev/null
wait_for resolves

step "the power is cut"
cut_power
boot
step "Docker answers"
on docker start scripted  # as a boot script does, before the router is ready
if grep 'Unable to locate plugin' "$disk/log"; then exit 1; fi
wait_for has_previous_addresses
wait_for resolves

step "weave is removed"
weave uninstall >/dev/null
on test ! -e /etc/docker/plugins/weave.spec
step ok

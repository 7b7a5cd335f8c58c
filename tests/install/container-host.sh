# shellcheck shell=bash disable=SC2154
# One host for a router in a container. The script that sources this file sets RUNTIME, `archive` and `dockerd`.
#
# The host has its own namespaces. Its disk is an overlay of /etc, /var/lib and /usr/local, which outlasts a power cut.
project=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
disk=$(mktemp -d)
podman_root=$project/build/programs/trixie+podman
export PODMAN_IGNORE_CGROUPSV1_WARNING=1 PATH=$disk/bin:$PATH:$project/build/programs/bin:/usr/sbin

step() { echo "$(basename "$0" .sh): $SECONDS s: $*"; }
on() { timeout 180 nsenter --target="$init" --net --mount --pid --wdns="$disk/home" "$@"; }
runtime() { on "$RUNTIME" "$@"; }
weave() { on sh "$disk/weave" "$@"; }

wait_for() {
    local deadline=$((SECONDS + 120))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || { step "never became true: $*" >&2; exit 1; }
        sleep 0.3
    done
}

start_docker() {
    on setsid --fork "$dockerd" --data-root="$disk/docker" </dev/null >>"$disk/log" 2>&1
    wait_for runtime version
}

# Podman would raise the limits, which a root without CAP_SYS_RESOURCE cannot.
configure_podman() {
    ln -sf "$podman_root/usr/bin/podman" "$disk/bin"
    on mkdir -p /etc/containers
    on sh -c 'cat > /etc/containers/containers.conf' <<END
[network]
network_backend = "netavark"
firewall_driver = "nftables"
[containers]
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=1024:1024"]
[engine]
lock_type = "file"
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
helper_binaries_dir = ["$podman_root/usr/lib/podman"]
END
    on sh -c 'cat > /etc/containers/storage.conf' <<END
[storage]
driver = "overlay"
graphroot = "$disk/podman"
runroot = "/run/containers/storage"
END
}

# boot [COMMAND]: the shell command runs on the host before the runtime starts.
boot() {
    rm -f "$disk/up" "$disk/log"
    # shellcheck disable=SC2016
    unshare --net --mount --pid --fork --kill-child --mount-proc bash -ec '
        mount -t tmpfs none /run && mkdir /run/cgroup
        mount --rbind /sys/fs/cgroup /run/cgroup && mount -t sysfs none /sys && mount --move /run/cgroup /sys/fs/cgroup
        for path in /etc /var/lib /usr/local; do
            mkdir -p "$0/upper$path" "$0/work$path"
            mount -t overlay none -o "lowerdir=$path,upperdir=$0/upper$path,workdir=$0/work$path" $path
        done
        mount --make-rshared /
        rm -f /etc/resolv.conf && echo "nameserver 192.0.2.1" > /etc/resolv.conf
        ip link set lo up && ip link add eth0 up type bridge && ip address add 192.0.2.1/24 dev eth0
        eval "$1"
        touch "$0/up"
        sleep infinity & wait' "$disk" "${1:-}" </dev/null >>"$disk/log" 2>&1 &
    machine=$!
    wait_for test -e "$disk/up"
    init=$(pgrep -P $machine)
    if [ "$RUNTIME" = docker ]; then start_docker; else configure_podman; fi
}

cut_power() { kill -KILL "$init"; wait "$machine" 2>/dev/null || true; }

# Set `image`, install its wrapper script, and import the image `box`.
load_images() {
    local busybox
    image=$(runtime load --quiet --input="$archive" | awk 'END { print $NF }')
    runtime run --rm --network=none "$image" cat /opt/weave/share/weave/examples/containers/weave > "$disk/weave"
    runtime run --rm --network=none "$image" python3 -c 'import ssl; assert ssl.create_default_context().get_ca_certs()'
    busybox=$(find "$project"/build/programs/root/{usr/,}bin/busybox /bin/busybox -print -quit 2>/dev/null || true)
    tar -C "${busybox%/*}" -c busybox | runtime import -c 'CMD ["/busybox", "sleep", "3600"]' - box >/dev/null 2>&1
}

finish() {
    local status=$?
    set +e
    if [ $status != 0 ]; then tail -n 30 "$disk/log"; runtime logs --tail=30 weave; fi
    cut_power
    rm -rf --one-file-system "$disk"
    exit $status
}
trap finish EXIT
trap 'step "failed in line $LINENO: $BASH_COMMAND" >&2' ERR
mkdir "$disk/home" "$disk/bin"

#!/usr/bin/env bash
# The commands of the wrapper script with a real runtime: first on an ordinary host, then on a NAS.
#
#   tests/install/wrapper.sh docker|podman ARCHIVE [DOCKERD]      ARCHIVE is a release's Docker archive. Needs root.
set -euo pipefail
export RUNTIME=$1
archive=$(realpath "$2")
dockerd=${3:+$(realpath "$3")} dockerd=${dockerd:-dockerd}
. "$(dirname "$0")/container-host.sh"

NAS_MOUNTS='mount --bind -o ro /usr/local /usr/local; mount --make-rprivate /'

is_docker() { [ "$RUNTIME" = docker ]; }
inspect() { runtime container inspect --format "{{$2}}" "$1"; }
containers() { runtime ps "$@" --format '{{.Names}}' | sort | xargs; }
identity() { weave report --format Router.Name; }
has_logged() { weave logs | grep "$1" >/dev/null; }
resolves() { runtime exec "$1" /busybox nslookup -type=a "$1.weave.local" | grep 'Address.* 10\.'; }

# refused TEXT COMMAND...: the command fails, and prints the text.
refused() {
    local output
    if output=$("${@:2}" 2>&1) || [[ $output != *"$1"* ]]; then step "expected a failure with '$1': $output" >&2; exit 1; fi
}

create_network() {
    if is_docker; then set -- --ipam-driver=host-local --subnet=10.42.7.0/24; fi
    runtime network create -d weave "$@" shop >/dev/null
}

# The container's name resolves only if the router can enter its network namespace.
run_container() {
    runtime run --detach --network=shop --name="$1" box >/dev/null
    wait_for resolves "$1"
}

remove_containers() { runtime kill "$@" >/dev/null && runtime rm --force "$@" >/dev/null; }

restart_docker() {
    on sh -c 'kill "$(cat /run/docker.pid)"'
    wait_for on test ! -e /run/docker.pid
    start_docker
}

# update_nas [DIRECTORY]: reboot with a new /etc and /var/lib, and without the directory.
update_nas() {
    cut_power
    rm -rf "$disk/upper" "$disk/work" "$@"
    boot "$NAS_MOUNTS"
    if is_docker; then return; fi
    weave prepare-host
    runtime start weave-sleeve weave >/dev/null
}

boot 'mkdir -p /etc/docker; echo "{\"live-restore\": true}" > /etc/docker/daemon.json'
load_images

step "a router that must join generates no password, and its failed launch leaves no container"
refused "needs the password of its network" weave launch 192.0.2.2
[ -z "$(containers --all)" ]
on test ! -e /etc/weave/password

step "the wrapper script of the last release launches this image"
git -C "$project" show "$(sed -n 's/^LAST_RELEASE = "\(.*\)"/\1/p' "$project/tests/lab/releases.py")":examples/containers/weave > "$disk/weave-released"
name=$(IMAGE=$image on sh "$disk/weave-released" launch)
create_network
run_container web

step "a failed launch restores the previous router"
router=$(inspect weave .Id)
on mv /etc/weave/password /etc/weave/moved
refused "the running router was not replaced" weave launch
on mv /etc/weave/moved /etc/weave/password
refused "the previous router is running" weave launch --mtu=1
IMAGE=box refused "the previous router is running" weave launch
[ "$(inspect weave .Id) $(identity) $(containers --all)" = "$router $name weave weave-sleeve web" ]

step "upgrade: only IMAGE changes the image"
runtime tag "$image" weave.local/weave:new
IMAGE=weave.local/weave:new weave launch >/dev/null
[ "$(inspect weave .Config.Image)" = weave.local/weave:new ]
runtime tag box "$image"
runtime tag box weave.local/weave:new
[ "$(weave launch)" = "$name" ]
wait_for resolves web

if is_docker; then
    step "the router finds the new socket of a restarted Docker"
    router=$(inspect weave .State.Pid)
    restart_docker
    run_container db
    runtime run --detach --network=none --name=plain box >/dev/null
    weave attach plain >/dev/null
    [ "$(inspect weave .State.Pid)" = "$router" ]
    remove_containers db plain
fi

step "a refused reset keeps the router and its restart policy"
weave reset --help >/dev/null
refused "requires --force" weave reset --bridge=weave
[ "$(identity) $(inspect weave .HostConfig.RestartPolicy.Name)" = "$name always" ]

step "stop"
weave stop
has_logged SIGINT
if is_docker; then restart_docker; else sleep 3; fi
[ "$(containers)" = "weave-sleeve web" ]
[ "$(weave launch)" = "$name" ]

step "reset"
remove_containers web
weave reset
if is_docker; then restart_docker; else runtime network rm shop >/dev/null; fi
[ -z "$(containers)" ]
[ -z "$(on ip -oneline link | grep -E 'weave|vxlan')" ]
on test ! -e /var/lib/weave/weave.db -a ! -e /etc/weave/password

step "a launch after the reset creates a new network, with the same image"
new_name=$(weave launch)
[ "$new_name" != "$name" ]
weave prime
image=$(inspect weave .Image)

step "uninstall, and the reset that it advises"
advice=$(weave uninstall | grep 'weave reset --force')
[ -z "$(containers --all)" ]
eval "$advice"
weave uninstall >/dev/null
[ -z "$(containers --all)$(on ip -oneline link | grep -E 'weave|vxlan')" ]
on test ! -e /var/lib/weave -a ! -e /etc/docker/plugins -a ! -e /usr/local/lib/netavark/weave

step "a NAS keeps its network in WEAVE_DIR through an update"
cut_power
rm -rf "$disk/upper" "$disk/work"
boot "$NAS_MOUNTS"
name=$(IMAGE=$image WEAVE_DIR="$disk/a pool" weave launch)
update_nas
wait_for identity
[ "$(identity)" = "$name" ]
[ "$(weave launch)" = "$name" ]
create_network
run_container web
remove_containers web

step "without its directory, the router creates no network"
update_nas "$disk/a pool"
wait_for has_logged "its state file is gone"
refused "/etc/weave/password is missing" weave launch
[ ! -e "$disk/a pool/etc/weave/password" ]

step "with only the password, the router waits for its network"
echo "the old password" > "$disk/a pool/etc/weave/password"
weave launch >/dev/null
weave status | grep 'was in a network before' >/dev/null
step ok

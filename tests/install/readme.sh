#!/usr/bin/env bash
# Install two hosts from the files of `make release`, with the README's commands: scripts/fresh.sh SUITE tests/install/readme.sh
# The script provisions the hosts from this fresh system, repeats the installation with the steps of docs/install.md, and removes
# weave. Then it installs the archive on host2, which first has its own network.
#
# A host is a copy of this fresh system with its own systemd and sshd. A veth pair connects the two hosts. They have no other network,
# so the Debian packages that the installation needs are downloaded first.
set -euo pipefail
declare -A init
groups=/sys/fs/cgroup
if [ -d $groups/unified ]; then groups=$groups/unified; fi

finish() {
    status=$?
    for host in "${!init[@]}"; do kill -9 "${init[$host]}" 2>/dev/null || true; done
    wait 2>/dev/null  # it tells who was killed
    for host in "${!init[@]}"; do find "$groups/$host.$$" -depth -type d -exec rmdir {} + 2>/dev/null || true; done
    [ $status = 0 ] || echo "readme: failed" >&2
    exit $status
}
trap finish EXIT

boot() {  # boot HOST
    local root=/hosts/$1
    mkdir -p "$root"
    tar -C / --one-file-system --exclude=./hosts -cf - . | tar -C "$root" -xf -
    echo "$1" > "$root/etc/hostname"
    start "$1"
}

reboot_host() {  # reboot_host HOST; it loses its interface eth0
    kill -9 "${init[$1]}"
    wait_for test ! -e "/proc/${init[$1]}"
    find "$groups/$1.$$" -depth -type d -exec rmdir {} +
    start "$1"
}

start() {  # start HOST
    local root=/hosts/$1 parent child=
    mkdir "$groups/$1.$$"
    (
        echo 0 > "$groups/$1.$$/cgroup.procs"
        # shellcheck disable=SC2016
        exec unshare --mount --pid --fork --kill-child --cgroup --net --uts --ipc sh -euc '
            hostname "$1"
            mount --bind "$2" "$2"
            mount -t proc proc "$2/proc"
            mount -t sysfs -o ro sysfs "$2/sys"
            mount -t cgroup2 cgroup2 "$2/sys/fs/cgroup"
            mount --rbind /dev "$2/dev"
            mount -t tmpfs tmpfs "$2/run"
            cd "$2"
            pivot_root . mnt
            umount -l /mnt
            mount --make-rshared /  # as on a booted host
            exec env -i container=booted /lib/systemd/systemd --log-target=null </dev/null >/dev/null 2>&1' sh "$1" "$root"
    ) &
    parent=$!
    until [ -n "$child" ]; do child=$(cat "/proc/$parent/task/$parent/children" 2>/dev/null || true); sleep 0.1; done
    init[$1]=${child% }
    wait_for is_up "$1"
}

is_up() {  # is_up HOST; a unit of the distribution may have failed: there are no kernel modules here
    case $(on "$1" systemctl is-system-running 2>/dev/null) in running|degraded) ;; *) return 1 ;; esac
}

enter() {  # enter HOST OPTION COMMAND...
    local host=$1 option=$2; shift 2
    nsenter --target="${init[$host]}" --mount --pid --uts --ipc --cgroup "$option" --root --wdns=/root/weave "$@"
}

on() {  # on HOST COMMAND...
    local host=$1; shift
    enter "$host" --net "$@"
}

lines() {  # lines WHERE: those below the paragraph of docs/install.md that begins so
    awk -v where="$1" 'index($0, where) == 1 { found = 1; next } found && /^    / { print substr($0, 5); said = 1; next }
                       found && said { exit }' docs/install.md
}

paste() {  # paste HOST WHERE; the output of `weave invite` is the input of later commands
    local line
    while IFS= read -r line <&3; do
        echo "$1# $line"
        on "$1" bash -c "$line" < /tmp/invitation > /tmp/output 2>&1 || { cat /tmp/output; exit 1; }
        tail -n 8 /tmp/output
        if grep -E 'not configured yet|Start it:' /tmp/output; then echo "readme: outdated advice" >&2; exit 1; fi
        case $line in "weave invite"*) cp /tmp/output /tmp/invitation ;; esac
    done 3< <(lines "$2")
    [ -n "$(lines "$2")" ] || { echo "readme: docs/install.md has no commands after '$2'" >&2; exit 1; }
}

provision() {  # the README's commands after the build; this system reaches the hosts through the network of host1
    local commands
    commands=$(sed -n '/^sudo make release/,/^```/p' README.md | sed '1d;$d')
    grep '^weave provision' <<< "$commands"
    nsenter --target="${init[host1]}" --net bash -exc "$commands" < /dev/null
}

wait_for() {
    for _ in $(seq 1500); do if "$@"; then return; fi; sleep 0.2; done
    echo "readme: never became true: $*" >&2
    exit 1
}

are_one() {  # a container on each host gets a name on both, and reaches the other
    for host in host1 host2; do
        on $host ip netns add blue 2>/dev/null || true
        on $host weave attach blue -h "blue-$host"
    done
    wait_for on host1 weave dns lookup blue-host2
    wait_for on host1 ip netns exec blue ping -q -c 1 -W 1 "$(on host1 weave dns lookup blue-host2)"
    wait_for on host1 weave check blue-host1 blue-host2
    wait_for on host2 weave dns lookup blue-host1
    on host1 weave config set dns-ttl 5
    on host1 weave config unset dns-ttl
    on host2 weave restart
    on host1 weave status | grep 'Encryption: enabled'
}

traces() {  # traces HOST: what weave has left on a host
    on "$1" find /etc /opt /usr /var/lib /run -path '*weave*' ! -path '/var/lib/systemd/*' ! -path '/run/systemd/*'
    on "$1" ip -oneline link | cut -d: -f2 | grep -vE '^ (lo|eth0)' || true
    on "$1" nft list tables
    # shellcheck disable=SC2016
    on "$1" sh -c 'for each in /proc/[0-9]*; do tr "\0" " " < "$each/cmdline"; echo; done' 2>/dev/null | grep weave || true
}

assert_clean() {  # assert_clean HOST
    on "$1" ip netns del blue
    diff /dev/null <(traces "$1")
}

remove_package() {  # remove_package HOST, as docs/install.md and docs/tutorial.md say
    on "$1" weave reset
    on "$1" apt-get -qq purge --yes weave
    assert_clean "$1"
}

export DEBIAN_FRONTEND=noninteractive
apt-get update -qq
apt-get install -y -qq --no-install-recommends systemd systemd-sysv iproute2 iputils-ping openssh-server sudo >/dev/null
apt-get install -y -qq --no-install-recommends --download-only nftables kmod >/dev/null
if command -v python3; then echo "readme: the hosts must have no Python" >&2; exit 1; fi
echo 'Acquire::Retries "0";' > /etc/apt/apt.conf.d/offline
printf '192.0.2.1 host1\n192.0.2.2 host2\n' >> /etc/hosts
echo 'APT::Get::Assume-Yes "true"; APT::Install-Recommends "false";' > /etc/apt/apt.conf.d/unattended
mkdir -p ~/.ssh
ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
cp ~/.ssh/id_ed25519.pub ~/.ssh/authorized_keys
echo "host1,host2 $(cat /etc/ssh/ssh_host_ed25519_key.pub)" > ~/.ssh/known_hosts
touch /tmp/invitation
boot host1
boot host2
nsenter --target="${init[host1]}" --net ip link add eth0 type veth peer name eth0 netns "${init[host2]}"
for number in 1 2; do
    on host$number ip address add 192.0.2.$number/24 dev eth0
    on host$number ip link set eth0 up
done

provision
are_one
paste host1 "On the first host"
paste host2 "On each additional host"
are_one
remove_package host2

# install.sh replaces an installation of pip with the archive.
enter host2 --ipc sh -ec 'mkdir -p /opt/weave/bin /opt/weave/lib/python3.11; touch /opt/weave/pyvenv.cfg
    install /bin/false /opt/weave/bin/weave'
paste host2 "On the first host"
on host2 test ! -e /opt/weave/pyvenv.cfg
on host2 /opt/weave/bin/python3 -c 'import ssl; assert ssl.create_default_context().get_ca_certs()'
# A second run restarts nothing, with the package or with the archive.
for host in host1 host2; do
    router=$(on $host systemctl show --property=MainPID weave)
    enter $host --ipc sh dist/install.sh
    [ "$(on $host systemctl show --property=MainPID weave)" = "$router" ]
done
on host2 weave status
on host2 grep -q '^ExecStart=/opt/weave/bin/weave' /etc/systemd/system/weave.service
on host2 weave reset
on host1 weave invite > /tmp/invitation
paste host2 "On each additional host"
are_one
on host2 weave reset
on host2 weave uninstall
on host2 rm -r /opt/weave
assert_clean host2

# A reset alone keeps a host out of the network.
on host1 ip netns del blue
on host1 weave reset
reboot_host host1
if on host1 systemctl is-active weave weave-npc; then exit 1; fi
on host1 test ! -e /etc/weave/password -a ! -e /sys/class/net/weave
on host1 apt-get -qq purge --yes weave
for host in host1 host2; do
    reboot_host $host
    diff /dev/null <(traces $host)
done
echo "readme: the containers of two hosts reach each other by name, with the Debian package and with the archive"

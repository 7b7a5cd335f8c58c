"""Start haproxy, unprivileged, in a separate network namespace that is attached to the bridge.

haproxy runs as its own user in an empty chroot. It keeps CAP_NET_RAW, to connect from a client's address. It also keeps
CAP_SYS_CHROOT, because haproxy 2.6 cannot drop one capability and keep another. A chroot escape with CAP_SYS_CHROOT
needs a second directory, and haproxy cannot enter or create any.

In a user namespace with a single uid, haproxy keeps that uid and drops the other capabilities.
"""

import os
from pathlib import Path
from subprocess import DEVNULL

import trio

from weave.nft.hooks import HTTP_PROXY, HTTP_PROXY_GROUP, PROXY, hook_declaration
from weave.nft.marks import TPROXY
from weave.nft.routing import TPROXY_TABLE
from weave.npc.http.config import CONFIGURATION, DENIAL_LOG_FD, FILES, FILES_FD, PORTS
from weave.npc.ruleset.steering import LISTENER_TAGS, PORT_INVERSION_MASK
from weave.system.linux.pidfd import open_pidfd

PORT_POLL_INTERVAL_S = 10
"""The proxy checks at this interval that its bridge port still exists."""
SOURCE_PORTS = "10000-32767"
"""The proxy's source ports. They avoid the default ephemeral range of clients, because conntrack would confuse two
connections with the same tuple."""
USER_ID = 60783
"""haproxy's uid and gid. It needs no account. With `nobody`, haproxy could signal and trace that user's processes."""

PID = "pid"
"""The file to which the start script writes the proxy's pid."""
WATCHDOG_PID = "watchdog"
"""The file with the pid of a root process in the proxy's network namespace. Entering the namespace through haproxy's
pid would need CAP_SYS_PTRACE."""
DENIAL_LOG = "denials"
"""The named pipe to which haproxy logs denied requests."""
FILES_DIRECTORY = "haproxy"
"""The subdirectory with the files that haproxy opens before it enters the chroot."""

_TPROXY = "\n        ".join(
    f"{f'ether saddr {LISTENER_TAGS[kind]} ' if kind in LISTENER_TAGS else ''}meta l4proto tcp tproxy {to}:{port} "
    f"{TPROXY.set()} accept"
    for kind, port in sorted(PORTS.items(), reverse=True)
    for to in ("ip to 127.0.0.1", "ip6 to [::1]")
)
_MASQUERADED_TAGS = ", ".join(tag for (_, is_masqueraded), tag in LISTENER_TAGS.items() if is_masqueraded)

SCRIPT = f"""
set -e
owner=$1 bridge=$2 mac=$3 mtu=$4 gateway=$5 directory=$6
echo $$ > "$directory/{PID}"
host() {{ nsenter --net=/proc/$owner/ns/net "$@"; }}
host ip link delete {HTTP_PROXY} 2>/dev/null || true
ip link add eth0 mtu "$mtu" address "$mac" type veth peer name {HTTP_PROXY} mtu "$mtu" netns "$owner"
ip link set lo up
ip link set eth0 up
ip rule add fwmark {TPROXY.value} lookup {TPROXY_TABLE}
ip route add local default dev lo table {TPROXY_TABLE}
ip neigh add 169.254.1.1 lladdr "$gateway" dev eth0 nud permanent
ip route add default via 169.254.1.1 dev eth0 onlink
if [ -e /proc/net/if_inet6 ]; then
    ip -6 rule add fwmark {TPROXY.value} lookup {TPROXY_TABLE}
    ip -6 route add local default dev lo table {TPROXY_TABLE}
    ip -6 neigh add fe80::1 lladdr "$gateway" dev eth0 nud permanent
    ip -6 route add default via fe80::1 dev eth0
fi
leaving="chain set_zone {{ {hook_declaration(PROXY, "set_zone")} ct original zone set 1; }}
    chain leaving {{ {hook_declaration(PROXY, "leaving")}
    tcp flags & (syn | ack) == syn tcp sport 32768-65535 snat to :{SOURCE_PORTS}; }}"
if echo {SOURCE_PORTS.replace("-", " ")} 2>/dev/null > /proc/sys/net/ipv4/ip_local_port_range; then leaving=; fi
nft -f - <<END
table {PROXY} {{
    chain invert_port {{
        {hook_declaration(PROXY, "invert_port")}
        ether saddr {{ {_MASQUERADED_TAGS} }} tcp dport set tcp dport ^ {PORT_INVERSION_MASK}
    }}
    chain arriving {{
        {hook_declaration(PROXY, "arriving")}
        iifname lo accept
        meta l4proto tcp socket transparent 1 {TPROXY.set()} accept
        {_TPROXY}
        drop
    }}
    $leaving
}}
END
host ip link set {HTTP_PROXY} group {HTTP_PROXY_GROUP} master "$bridge" up
watch='while sleep {PORT_POLL_INTERVAL_S} && kill -0 "$0" && ip link show eth0; do :; done; kill -KILL "$0"'
sh -c "$watch" $$ > /dev/null 2>&1 &
echo $! > "$directory/{WATCHDOG_PID}"
exec {DENIAL_LOG_FD}<> "$directory/{DENIAL_LOG}" {FILES_FD}< "$directory/{FILES_DIRECTORY}"
cd /
haproxy="haproxy -db -dMglobal -f {FILES}/{CONFIGURATION}"
kept=+net_raw,+sys_chroot
user="--reuid={USER_ID} --regid={USER_ID} --clear-groups --inh-caps=$kept --ambient-caps=$kept"
for options in "$user" "--inh-caps=-all,$kept --bounding-set=-all,$kept"; do
    if setpriv $options true 2>/dev/null; then
        exec env -i PATH="$PATH" WEAVE_CHROOT=1 setpriv --no-new-privs $options $haproxy
    fi
done
exec $haproxy
"""
"""In a container, /proc/sys is read-only, so SNAT sets the source ports. Before SNAT, the proxy's connection can have
the same tuple as a client's connection, so the proxy's connections have their own conntrack zone.

The host's egress hook cannot invert the port of a masqueraded connection: without Linux commit 0ae8e4cca787, a rule in
that hook writes TCP fields to the wrong offset.

`-dMglobal` keeps free buffers in haproxy's shared pool. Otherwise haproxy returns them to the C library, which shrinks
and grows the heap for each burst of requests.

The last line serves a container or service that lacks the capabilities to confine haproxy. `weave check` reports that.

The proxy keeps the default scheduling policy. `SCHED_BATCH` would save a tenth of its CPU time, but would delay
requests by 4 ms or more while all CPUs are busy."""


async def start_proxy(bridge: str, mac: str, mtu: int, gateway: str, directory: Path) -> trio.Process:
    """Start haproxy from a configuration directory, in a new session so that it outlives this process."""
    with (directory / "haproxy.log").open("wb") as output:
        return await trio.lowlevel.open_process(
            [
                "unshare",
                "--net",
                "sh",
                "-c",
                SCRIPT,
                "weave-http",
                str(os.getpid()),
                bridge,
                mac,
                str(mtu),
                gateway,
                str(directory),
            ],
            stdin=DEVNULL,
            stdout=DEVNULL,
            stderr=output,
            start_new_session=True,
        )


async def wait_for_exit(pid: int) -> None:
    """Wait until a process has exited. The process need not be a child."""
    try:
        process = open_pidfd(pid)
    except ProcessLookupError:
        return
    try:
        await trio.lowlevel.wait_readable(process)
    finally:
        os.close(process)

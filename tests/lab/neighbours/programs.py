"""The neighbours. Each function starts a neighbour on a host, and returns the record of its traffic without weave.

Docker and wg-quick are the real programs. For the others, the host gets their firewall and routing rules, and a veth
stands for a tunnel or a virtual machine.
"""

import os
from pathlib import Path

from tests.lab.dockerd import IMAGE, Dockerd
from tests.lab.neighbours.hosts import GATEWAY, INTERNET, Host
from tests.lab.neighbours.prober import BLOCKED, Probe
from tests.system.agent import STREAM_PORT, UDP_PORT
from weave.lab.names import UNDERLAY

TAILSCALE_IP, TAILSCALE_PEER = "100.64.0.1", "100.64.0.100"
TAILSCALE_BYPASS_MARK = 0x80000
TAILSCALE_RULES = """
sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.src_valid_mark=1
ip rule add pref 5210 fwmark 0x80000/0xff0000 lookup main
ip rule add pref 5230 fwmark 0x80000/0xff0000 lookup default
ip rule add pref 5250 fwmark 0x80000/0xff0000 unreachable
ip rule add pref 5270 lookup 52
iptables-restore --noflush <<END
*filter
:ts-input -
:ts-forward -
-I INPUT -j ts-input
-I FORWARD -j ts-forward
-A ts-input -i lo -j RETURN
-A ts-input -s 100.64.0.0/10 ! -i tailscale0 -j DROP
-A ts-input -i tailscale0 -j ACCEPT
-A ts-forward -i tailscale0 -j MARK --set-xmark 0x40000/0xff0000
-A ts-forward -m mark --mark 0x40000/0xff0000 -j ACCEPT
-A ts-forward -s 100.64.0.0/10 -o tailscale0 -j DROP
-A ts-forward -o tailscale0 -j ACCEPT
COMMIT
*mangle
-A PREROUTING -m conntrack --ctstate ESTABLISHED,RELATED -m connmark ! --mark 0/0xff0000 \
    -j CONNMARK --restore-mark --mask 0xff0000
-A OUTPUT -m conntrack --ctstate NEW -m mark ! --mark 0/0xff0000 -j CONNMARK --save-mark --mask 0xff0000
COMMIT
END
nft 'table ip tailscale {
    chain postrouting { type nat hook postrouting priority 100; meta mark & 0xff0000 == 0x40000 masquerade; }
}'
"""
"""The NAT chain has its own table, so that its place among chains of equal priority does not depend on Docker."""

NETBIRD_IP, NETBIRD_PEER = "10.90.0.1", "10.90.0.100"
"""A custom range, because Tailscale drops NetBird's default range."""
NETBIRD_SOCKET_MARK = 0x1BD00
NETBIRD_ROUTES = f"{{ {GATEWAY}, 10.32.0.0/12 }}"
NETBIRD_RULES = f"""
sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.src_valid_mark=1
ip rule add pref 105 lookup main suppress_prefixlength 0
ip rule add pref 110 not fwmark {NETBIRD_SOCKET_MARK} lookup 7120
iptables -I FORWARD -i wt0 -j ACCEPT
iptables -I FORWARD -o wt0 -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
nft 'table ip netbird {{
    chain mangle_prerouting {{ type filter hook prerouting priority -150
        iifname wt0 ct state new ct mark set 0x1bd10
        iifname wt0 fib daddr type local meta mark set 0x1bd20
        iifname wt0 ct state new ip daddr {NETBIRD_ROUTES} meta mark set 0x1bd21
    }}
    chain filter_forward {{ type filter hook forward priority 0
        meta mark 0x1bd20 accept
        iifname wt0 ct state new ip daddr != {NETBIRD_ROUTES} drop
    }}
    chain mangle_postrouting {{ type filter hook postrouting priority -150
        oifname wt0 ct state new ct mark set 0x1bd11
    }}
    chain nat_postrouting {{ type nat hook postrouting priority 99; meta mark 0x1bd21 oifname != lo masquerade; }}
}}'
"""

LIBVIRT_RULES = """
sysctl -qw net.ipv4.ip_forward=1
iptables-restore --noflush <<END
*filter
:LIBVIRT_FWX -
:LIBVIRT_FWI -
:LIBVIRT_FWO -
-I FORWARD -j LIBVIRT_FWO
-I FORWARD -j LIBVIRT_FWI
-I FORWARD -j LIBVIRT_FWX
-A LIBVIRT_FWX -i virbr0 -o virbr0 -j ACCEPT
-A LIBVIRT_FWI -d {subnet} -o virbr0 -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
-A LIBVIRT_FWI -o virbr0 -j REJECT
-A LIBVIRT_FWO -s {subnet} -i virbr0 -j ACCEPT
-A LIBVIRT_FWO -i virbr0 -j REJECT
COMMIT
*nat
-I POSTROUTING -s {subnet} ! -d {subnet} -j MASQUERADE
COMMIT
END
"""

DOCKER_PORT_OFFSET = 10000
WG_QUICK_TABLE = 51820
"""Also the mark of the encrypted packets."""


def start_tailscale(host: Host) -> list[Probe]:
    """Make the host a subnet router for the peer `tailscale`."""
    peer, spoofed = f"tailscale{host.number}", "100.64.9.9"
    host.add_machine("tailscale", "tailscale0", f"{TAILSCALE_PEER}/24", TAILSCALE_IP)
    host.shell(f"""ip address add {TAILSCALE_IP}/32 dev tailscale0
        ip route add {TAILSCALE_PEER} dev tailscale0 table 52 {TAILSCALE_RULES}""")
    host.gateway_shell(f"ip address replace {spoofed}/32 dev lo")
    return [
        Probe(peer, TAILSCALE_IP, f"{host.name} {TAILSCALE_PEER}"),
        Probe(peer, INTERNET, f"gateway {host.ip}"),
        Probe(host.name, TAILSCALE_PEER, f"{peer} {TAILSCALE_IP}"),
        Probe(host.name, INTERNET, f"gateway {host.ip}", mark=TAILSCALE_BYPASS_MARK),
        Probe(host.name, TAILSCALE_PEER, BLOCKED, mark=TAILSCALE_BYPASS_MARK),
        Probe("gateway", host.ip, BLOCKED, source=spoofed),
    ]


def start_netbird(host: Host) -> list[Probe]:
    """Make the host a routing peer for the peer `netbird`."""
    peer, routed = f"netbird{host.number}", "203.0.113.90"
    host.add_machine("netbird", "wt0", f"{NETBIRD_PEER}/24", NETBIRD_IP)
    host.shell(f"""ip address add {NETBIRD_IP}/24 dev wt0
        ip route add {routed} via {NETBIRD_PEER} table 7120 {NETBIRD_RULES}""")
    return [
        Probe(peer, NETBIRD_IP, f"{host.name} {NETBIRD_PEER}"),
        Probe(peer, GATEWAY, f"gateway {host.ip}"),
        Probe(peer, INTERNET, BLOCKED),
        Probe(host.name, NETBIRD_PEER, f"{peer} {NETBIRD_IP}"),
        Probe(host.name, routed, f"gateway {host.ip}", mark=NETBIRD_SOCKET_MARK),
        Probe(host.name, routed, BLOCKED),
    ]


def add_guest_bridge(host: Host) -> None:
    """Create `vmbr0`, as the host's network configuration does before any service starts."""
    host.shell(f"ip link add vmbr0 up type bridge forward_delay 0; ip address add 192.168.{host.number}.1/24 dev vmbr0")


def start_bridged_guests(host: Host) -> list[Probe]:
    """Start two guests on `vmbr0`, which has no firewall rules. The host does not route for the guests."""
    prefix = f"192.168.{host.number}"
    host.gateway_shell(f"ip route add {prefix}.0/24 via {host.ip}")
    return [*_start_guests(host, "vmbr0", "vm", prefix), Probe("gateway", f"{prefix}.2", BLOCKED)]


def start_libvirt(host: Host) -> list[Probe]:
    """Start libvirt's NAT network with two guests."""
    prefix = f"192.168.12{host.number}"
    host.shell(f"""ip link add virbr0 up type bridge forward_delay 0
        ip address add {prefix}.1/24 dev virbr0 {LIBVIRT_RULES.format(subnet=f"{prefix}.0/24")}""")
    host.gateway_shell(f"ip route add {prefix}.0/24 via {host.ip}")
    return [
        *_start_guests(host, "virbr0", "nat", prefix),
        Probe(f"nata{host.number}", GATEWAY, f"gateway {host.ip}"),
        Probe("gateway", f"{prefix}.2", BLOCKED),
    ]


def _start_guests(host: Host, bridge: str, role: str, prefix: str) -> list[Probe]:
    for guest, octet in ((f"{role}a", 2), (f"{role}b", 3)):
        host.add_machine(guest, f"tap{guest}", f"{prefix}.{octet}/24", f"{prefix}.1")
        host.shell(f"ip link set tap{guest} master {bridge}")
    return [
        Probe(f"{role}a{host.number}", f"{prefix}.3", f"{role}b{host.number} {prefix}.2"),
        Probe(f"{role}a{host.number}", f"{prefix}.1", f"{host.name} {prefix}.2"),
    ]


def start_dockerd(host: Host) -> Dockerd:
    """Start Docker 28, which leaves br_netfilter off."""
    docker = Dockerd(host.net.lab.name, host.name, host.directory, version="28")
    host.stack.callback(docker.close)
    docker.start()
    docker.add_image()
    return docker


def run_container(host: Host, docker: Dockerd, role: str, *options: str) -> str:
    """Start a Docker container with an agent, and return its IP."""
    docker.run("run", "-d", f"--name={role}", *options, IMAGE, "sleep", "1000000")
    template = "{{.State.Pid}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
    pid, ip = docker.run("inspect", "-f", template, role).split()
    host.prober.start_agent(f"{role}{host.number}", Path(f"/proc/{pid}/ns/net"))
    return ip


def start_docker_networks(host: Host, docker: Dockerd) -> list[Probe]:
    """Start `app` with published ports and `db` in a bridge network, and `lone` on docker0."""
    number, subnet = host.number, f"172.30.{host.number}.0/24"
    docker.run("network", "create", f"--subnet={subnet}", "plain")
    published = (
        f"-p{port + DOCKER_PORT_OFFSET}:{port}/{kind}" for port, kind in ((STREAM_PORT, "tcp"), (UDP_PORT, "udp"))
    )
    app = run_container(host, docker, "app", "--network=plain", *published)
    db = run_container(host, docker, "db", "--network=plain")
    run_container(host, docker, "lone")
    host.gateway_shell(f"ip route add {subnet} via {host.ip}")
    return [
        Probe(f"app{number}", db, f"db{number} {app}"),
        Probe(f"app{number}", INTERNET, f"gateway {host.ip}"),
        Probe(f"lone{number}", INTERNET, f"gateway {host.ip}"),
        Probe(f"lone{number}", db, BLOCKED),
        Probe(f"db{number}", host.ip, f"app{number}", ["STREAM"], DOCKER_PORT_OFFSET),
        Probe("gateway", host.ip, f"app{number} {INTERNET}", port_offset=DOCKER_PORT_OFFSET, source=INTERNET),
        Probe("gateway", db, BLOCKED),
    ]


def banned_ip(host: Host) -> str:
    """Return the address that only this host bans."""
    return f"203.0.113.6{host.number}"


def start_ban(host: Host) -> list[Probe]:
    """Ban an address in DOCKER-USER, as fail2ban and CrowdSec do."""
    host.shell(f"iptables -I DOCKER-USER -s {banned_ip(host)} -j DROP")
    return [
        Probe("gateway", host.ip, BLOCKED, port_offset=DOCKER_PORT_OFFSET, source=banned_ip(host)),
        Probe(f"app{host.number}", banned_ip(host), BLOCKED),
        Probe(host.name, banned_ip(host), f"gateway {host.ip}"),
    ]


def tunnel_ip(host: Host) -> str:
    """Return the host's address in the tunnel of wg-quick."""
    return f"10.99.{host.number}.2"


def tunnel_device(host: Host) -> str:
    """Return the name of wg-quick's interface. All namespaces share the directory of wireguard-go's sockets."""
    return f"wg{host.number}-{os.getpid()}"


def start_wg_quick(host: Host) -> list[Probe]:
    """Start a full tunnel to the gateway, with a kill switch that exempts the LAN."""
    client, server, port = tunnel_device(host), f"{tunnel_device(host)}s", 51000 + host.number
    kill_switch = f"oifname eth0 ip daddr != {UNDERLAY} meta mark != {WG_QUICK_TABLE} reject"
    for device in (client, server):
        host.stack.callback(Path(f"/run/wireguard/{device}.sock").unlink, missing_ok=True)
    host.gateway_shell(f"""cd {host.directory}; umask 077; wg genkey > server.key; wg genkey > client.key
        echo "[Interface]
            PrivateKey = $(cat server.key)
            Address = 10.99.{host.number}.1/24
            ListenPort = {port}
            [Peer]
            PublicKey = $(wg pubkey < client.key)
            AllowedIPs = {tunnel_ip(host)}/32" > {server}.conf
        wg-quick up ./{server}.conf""")
    host.shell(f"""cd {host.directory}; umask 077
        echo "[Interface]
            PrivateKey = $(cat client.key)
            Address = {tunnel_ip(host)}/32
            [Peer]
            PublicKey = $(wg pubkey < server.key)
            Endpoint = 203.0.113.1:{port}
            AllowedIPs = 0.0.0.0/0" > {client}.conf
        wg-quick up ./{client}.conf
        nft 'table ip kill_switch {{
            chain output {{ type filter hook output priority 0; {kill_switch}; }}
            chain forward {{ type filter hook forward priority 0; {kill_switch}; }}
        }}'""")
    return [
        Probe(host.name, INTERNET, f"gateway {tunnel_ip(host)}"),
        Probe(host.name, GATEWAY, f"gateway {host.ip}"),
        Probe("gateway", tunnel_ip(host), f"{host.name} {INTERNET}", source=INTERNET),
        Probe("gateway", host.ip, BLOCKED, source=INTERNET),
    ]

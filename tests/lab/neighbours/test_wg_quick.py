"""The differential test for wg-quick with a full tunnel. On a kernel without WireGuard, wg-quick uses wireguard-go.

On h1 wg-quick starts first, and on h2 weave starts first. A guest of libvirt's NAT network shows how the tunnel and its
kill switch treat a masqueraded bridge.
"""

import pytest

from tests.lab.neighbours import programs
from tests.lab.neighbours.features import OUTBOUND_ROLES, Features, service_probe
from tests.lab.neighbours.hosts import INTERNET, Host, two_hosts
from tests.lab.neighbours.prober import BLOCKED, Probe
from tests.lab.neighbours.programs import WG_QUICK_TABLE, tunnel_ip
from tests.lab.stock import encrypted_link_mode
from tests.lab.world import LAB, SECRET

pytestmark = [
    *LAB,
    pytest.mark.compat,
    pytest.mark.needs("wg-quick", "wireguard-go", "iptables"),
    pytest.mark.timeout(900),
]


def start_neighbours(host: Host) -> list[Probe]:
    through_tunnel = Probe(f"nata{host.number}", INTERNET, f"gateway {tunnel_ip(host)}")
    return [*programs.start_libvirt(host), *programs.start_wg_quick(host), through_tunnel]


def verify_kill_switch(hosts: list[Host], *roles: str) -> None:
    """Remove the tunnels' routes for a while, so that only the kill switch keeps packets from the default gateway."""
    for host in hosts:
        host.shell(f"ip route flush table {WG_QUICK_TABLE}")
    blocked = [Probe(f"{role}{host.number}", INTERNET, BLOCKED) for host in hosts for role in ("h", "nata", *roles)]
    hosts[0].prober.verify("while the tunnel is down", blocked)
    for host in hosts:
        host.shell(f"ip route add default dev {programs.tunnel_device(host)} table {WG_QUICK_TABLE}")


def test_a_full_tunnel_behaves_the_same_with_and_without_weave() -> None:
    with two_hosts("wgquick") as (first, second):
        verify = first.prober.verify
        record = start_neighbours(first)
        verify("without weave", record)
        verify_kill_switch([first])

        features = Features(first, second, SECRET)
        record += start_neighbours(second)
        mixed = []
        for host, other in features.host_pairs:
            mixed += [
                Probe(f"client{host.number}", INTERNET, f"gateway {tunnel_ip(host)}"),
                Probe(f"mail{host.number}", INTERNET, f"gateway {tunnel_ip(other)}"),
                Probe(f"bank{host.number}", INTERNET, BLOCKED),  # the VPN server accepts only the tunnel's IP
                service_probe("gateway", tunnel_ip(host), f"web{other.number} {INTERNET}", INTERNET),
            ]
        first.net.wait_for_link(first.name, second.name, encrypted_link_mode())
        verify("with weave", [*record, *features.probes(), *mixed])
        verify_kill_switch([first, second], *OUTBOUND_ROLES)

        first.weave("reset --force")
        second.weave("reset --force")
        verify("after weave reset", record)
        verify_kill_switch([first, second])

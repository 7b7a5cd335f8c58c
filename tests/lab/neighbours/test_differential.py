"""Traffic that is not weave's behaves the same without weave, with weave, and after `weave reset`.

Both hosts get the same neighbours and features. On h1 the neighbours start first, and on h2 weave starts first.
The test also covers two recipes of docs/home-and-vps.md: "Side by side" and "Reach containers from the tailnet".
"""

from collections.abc import Iterator

import pytest

from tests.lab.dockerd import Dockerd
from tests.lab.neighbours import programs
from tests.lab.neighbours.features import HTTP_DENIED, OUTBOUND_ROLES, WITH_HTTP, Features, external_ip, service_probe
from tests.lab.neighbours.hosts import INTERNET, Host, two_hosts
from tests.lab.neighbours.prober import BLOCKED, Probe
from tests.lab.world import LAB, TRUSTED

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("docker", "iptables"), pytest.mark.timeout(600)]
ISOLATED_SUBNET = "10.42.7.0/24"
VPNS = (
    ("tailscale", programs.TAILSCALE_IP, programs.TAILSCALE_PEER),
    ("netbird", programs.NETBIRD_IP, programs.NETBIRD_PEER),
)
SNAT_DESTINATION = "203.0.113.20"


def snat_ip(host: Host) -> str:
    return f"198.51.100.10{host.number}"


def start_neighbours(host: Host, docker: Dockerd) -> list[Probe]:
    record = [
        *programs.start_docker_networks(host, docker),
        *programs.start_ban(host),
        *programs.start_bridged_guests(host),
        *programs.start_libvirt(host),
        *programs.start_tailscale(host),
        *programs.start_netbird(host),
    ]
    host.shell(f"""ip address add {snat_ip(host)}/24 dev eth0
        iptables -t nat -I POSTROUTING -d {SNAT_DESTINATION} -j SNAT --to-source {snat_ip(host)}""")
    app = f"app{host.number}"
    record.append(Probe(app, SNAT_DESTINATION, f"gateway {snat_ip(host)}"))
    for vpn, ip, _ in VPNS:
        record.append(Probe(f"{vpn}{host.number}", ip, app, port_offset=programs.DOCKER_PORT_OFFSET))
    return record


def start_isolated_container(host: Host, docker: Dockerd) -> str:
    docker.run("network", "create", "-d", "weave", "--ipam-driver=weave", f"--subnet={ISOLATED_SUBNET}", "shop")
    ip = programs.run_container(host, docker, "isolated", "--network=shop")
    host.weave(f"expose net:{ISOLATED_SUBNET}")
    return ip


def probes_through_neighbours(host: Host, other: Host, ips: dict[str, str]) -> Iterator[Probe]:
    """Yield the probes of weave's containers that a neighbour on `host` routes, translates or drops."""
    client, banned, published = f"client{host.number}", programs.banned_ip(host), f"web{other.number}"
    for vpn, ip, peer_ip in VPNS:
        peer = f"{vpn}{host.number}"
        for server in ("web1", "web2", "isolated1", "isolated2"):
            yield Probe(peer, ips[server], server, WITH_HTTP)
        for server in ("web1", "web2"):
            yield Probe(peer, ips[server], HTTP_DENIED, ["POST"])
        yield service_probe(peer, ip, published)
        yield Probe(client, peer_ip, f"{peer} {ip}")
    for role in (*OUTBOUND_ROLES, "isolated"):
        yield Probe(f"{role}{host.number}", INTERNET, "gateway")
        yield Probe(f"{role}{host.number}", banned, BLOCKED)
    yield Probe(f"mail{other.number}", banned, BLOCKED)
    for address, server in ((host.ip, published), (external_ip(host), f"web{host.number}")):
        yield service_probe("gateway", address, f"{server} {INTERNET}", INTERNET)
    for address in (host.ip, other.ip, external_ip(host)):  # the ban is on the ingress host or on the backend's host
        yield service_probe("gateway", address, BLOCKED, banned)
    yield Probe(client, SNAT_DESTINATION, f"gateway {snat_ip(host)}")
    for server in ("isolated1", "isolated2"):
        yield Probe(client, ips[server], BLOCKED)


def test_neighbours_behave_the_same_with_and_without_weave() -> None:
    with two_hosts("beside") as (first, second):
        verify = first.prober.verify
        programs.add_guest_bridge(first)
        programs.add_guest_bridge(second)
        first_docker = programs.start_dockerd(first)
        record = start_neighbours(first, first_docker)
        verify("without weave", record)

        features = Features(first, second, TRUSTED)
        second_docker = programs.start_dockerd(second)
        features.ips["isolated1"] = start_isolated_container(first, first_docker)
        features.ips["isolated2"] = start_isolated_container(second, second_docker)
        record += start_neighbours(second, second_docker)
        mixed = [probe for pair in features.host_pairs for probe in probes_through_neighbours(*pair, features.ips)]
        verify("with weave", [*record, *features.probes(), *mixed])

        for host, docker in ((first, first_docker), (second, second_docker)):
            assert "docker_gwbridge" in docker.run("network", "ls")
            host.weave("reset --force")
            assert "docker_gwbridge" not in docker.run("network", "ls")
        verify("after weave reset", record)

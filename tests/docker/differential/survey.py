"""Observe what each container resolves, binds, reaches and sees as its client, in terms that no driver changes.

An observation has a key, such as `shop/proxy tcp api:7000`, and a result, such as `shop/api sees shop/proxy@front`.
A result names each IP by its owner in `docker inspect`.
"""

import json
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from tests.docker.differential.deployment import HOST_IPS, LAN_IPS, SERVICES, Deployment
from weave.model.addresses import is_address

FAILS = "fails"
SETTLE_S = 90.0
NAMES = (
    *("proxy", "api", "sidecar", "db", "web", "keys", "audit", "API"),
    *("gate", "postgres", "shop-api", "shop-db-1", "blog-db-1", "rest", "api.example.net", "api.shop_front", "backend"),
    *("printer", "host.docker.internal", "www.example.net", "other.example", "missing"),
)


@dataclass(frozen=True, slots=True)
class Probe:
    """A request to an agent (`tests/scripts/processes/probe_agent.py`)."""

    agent: str
    kind: str
    target: str
    args: tuple[object, ...] = ()

    @property
    def key(self) -> str:
        """Return the name of the observation, which is the same on either host."""
        return f"{'host' if self.agent in HOST_IPS else self.agent} {self.kind} {self.target}"


class Survey:
    """The probes of a deployment's current containers."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._settings = deployment.inspect()
        self._ips = {service: dict(_list_ips(service, settings)) for service, settings in self._settings.items()}
        self.probes = {
            probe.key: probe
            for service in SERVICES
            for probe in (*self._list_probes_from(service), *self._list_probes_to(service))
        }

    def observe(self, keys: Collection[str] | None = None) -> dict[str, str]:
        """Return these observations, or all."""
        listed = {
            f"{service} inspect ports": " ".join(sorted(settings["Ports"] or ())) or "none"
            for service, settings in self._settings.items()
        }
        return listed | self.run({key: probe for key, probe in self.probes.items() if keys is None or key in keys})

    def run(self, probes: Mapping[str, Probe]) -> dict[str, str]:
        """Return the result of each probe."""
        requests: dict[str, list[object]] = {}
        for probe in probes.values():
            requests.setdefault(probe.agent, []).append([probe.kind, *probe.args])
        results = self._deployment.run_probes(requests)
        owners = self._read_ip_owners()
        return {key: _name_ips(results[probe.agent].pop(0), owners) for key, probe in probes.items()}

    def _read_ip_owners(self) -> dict[str, str]:
        hosts = self._deployment.hosts
        links = (link for host in hosts.docker for link in json.loads(hosts.net.inside(host, "ip", "-j", "address")))
        return {
            **{address["local"]: "host" for link in links for address in link["addr_info"]},
            **dict.fromkeys(LAN_IPS.values(), "lan"),
            **{ip: owner for ips in self._ips.values() for owner, ip in ips.items()},
        }

    def _list_probes_from(self, service: str) -> Iterator[Probe]:
        yield Probe(service, "bind", "$HOSTNAME")
        yield Probe(service, "notation", "/etc/hosts")
        yield Probe(service, "interface", "eth0", ("eth0",))
        for name in NAMES:
            yield Probe(service, "resolve", name, (name,))
        for name in ("proxy", "api", "db", "web", "localhost", "host.docker.internal"):
            for port in (7000, 7002):
                yield Probe(service, "tcp", f"{name}:{port}", (name, port))
        for family, ip in LAN_IPS.items():
            yield Probe(service, "source", family, (ip,))
            yield Probe(service, "tcp", f"lan {family}", (ip, 7000))
            yield Probe(service, "udp", f"lan {family}", (ip, 7000))
            yield Probe(service, "tcp", f"host {family}", (HOST_IPS[self._host_of(service)][family], 7000))
        if "mac_address" in SERVICES[service]:
            [ip] = self._ips[service].values()
            yield Probe(service, "link", "MAC", (ip, "address"))
            yield Probe(service, "link", "MTU", (ip, "mtu"))
        for network in _list_network_specs(service):
            if ip := network.get("ipv4_address", ""):
                yield Probe(service, "tcp", "static IP", (ip, 7000))

    def _list_probes_to(self, service: str) -> Iterator[Probe]:
        host = self._host_of(service)
        for owner, ip in self._ips[service].items():
            yield from (Probe(client, "tcp", owner, (ip, 7000)) for client in (host, *SERVICES))
            yield Probe("shop/proxy", "reverse", owner, (ip,))
        for mapping in SERVICES[service].get("ports", ()):
            kind, port = "udp" if mapping.endswith("/udp") else "tcp", int(mapping.split(":")[-2])
            yield Probe(host, kind, f"published {port} loopback", ("127.0.0.1", port))
            for family, ip in HOST_IPS[host].items():
                for client in ("lan", host, *(SERVICES if kind == "tcp" else ())):
                    yield Probe(client, kind, f"published {port} {family}", (ip, port))

    def _host_of(self, service: str) -> str:
        return self._deployment.host_by_service[service]


def _list_network_specs(service: str) -> list[Mapping[str, str]]:
    networks = SERVICES[service].get("networks")
    return list(networks.values()) if isinstance(networks, dict) else []


def _list_ips(service: str, settings: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    for network, endpoint in settings["Networks"].items():
        for key, suffix in (("IPAddress", ""), ("GlobalIPv6Address", "6")):
            if endpoint[key]:
                yield f"{service}@{network.partition('_')[2]}{suffix}", endpoint[key]


def _name_ips(result: str, owners: Mapping[str, str]) -> str:
    tokens = result.split()
    text = ["host" if token in HOST_IPS else token for token in tokens if not is_address(token)]
    return " ".join([*text, *sorted({owners.get(ip, "unlisted") for ip in tokens if is_address(ip)})]) or FAILS

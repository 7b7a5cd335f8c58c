"""Keep TCP connections and UDP flows open to every target through planned events, and list those that break.

The matrix has one backend per service. Here each service has a backend on every host, so a connection that is balanced
again ends at the wrong backend. The backends of `direct` see the client's address; those of `snat` are masqueraded.
Two backends of `direct` also have an egress IP. The standbys always have br_netfilter. From the firewall reload on, all
hosts drop the packets that conntrack finds invalid.
"""

import json
import signal
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import product
from typing import Any

from tests.system import agent, prober
from tests.system.deployment import DEADLINE_S, DEFAULT_SUBNETS, EGRESS_IP, Deployment
from tests.system.matrix import HOSTS, OWNER
from tests.system.underlay import ANNOUNCED, LAN, MACHINES, WAN
from weave.lab import kernel, probes
from weave.lab.names import namespace

SERVICES = {"direct": 70, "snat": 71}
"""The last number of each service's external IPs."""
CONNECTIONS = 6
"""For each client, target, protocol and IP version."""
UDP_TIMEOUT_S = 600
"""The flows are idle during an event, which on a busy machine takes longer than conntrack's default of 30 s."""
EGRESS_BACKENDS = ("direct1", "direct2")
DROP_INVALID = "table inet stateful { chain forward { type filter hook forward priority 0; ct state invalid drop; }; }"
TIMEOUT_S = 20.0
"""Allows for TCP's retransmissions on a busy machine, but not for the resync that repairs flows every 30 s."""


@dataclass(frozen=True, slots=True)
class Connection:
    """One connection that stays open."""

    client: str
    target: str
    address: str
    traffic: str
    number: int

    def probe(self, *, resume: bool) -> dict[str, Any]:
        return {
            "id": str(self),
            "address": self.address,
            "resolver": None,
            "port": agent.UDP_PORT if self.traffic == "UDP" else agent.STREAM_PORT,
            "family": 6 if ":" in self.address else 4,
            "traffic": self.traffic,
            "count": 1,
            "rounds": 1,
            "hold": True,
            "resume": resume,
            "send": self.number % 2 == 1,  # data in both directions lets a bypassed conntrack entry fall out of window
            "consume": True,
        }


class Maintenance:
    """Adds the services to a lab, opens the connections, and makes the events happen."""

    def __init__(self, site: Deployment) -> None:
        self._site = site
        self._backends = ["web1", "web2"]
        self._draining: set[str] = set()
        self._servers: dict[Connection, str] = {}
        """The reply to each open connection: the name of the server, and the source address that the server sees."""

    @property
    def events(self) -> Mapping[str, Callable[[], None]]:
        """Return the planned events, in the order in which they must happen."""
        return {
            "upgrade": self._upgrade,
            "restart of the owner": partial(self._restart, OWNER),
            "scale-up": partial(self._add_backends, "h2", 4),
            "restart of all routers": partial(self._restart, *HOSTS),
            "firewall reload": self._reload_firewalls,
            "drain": self._drain,
            "end of the drain": self._undo_drain,
            "weave stop": self._stop_owner,
            "shutdown of the former owner": self._unplug_owner,
        }

    def prepare(self) -> None:
        """Start a backend of each service on each host."""
        site = self._site
        site.weave(OWNER, "egress", "add", *LAN.addresses(EGRESS_IP), "--from=label:app=bank", f"--prefer-host={OWNER}")
        for name, number in SERVICES.items():
            vips = [*site.underlay.vip_subnet.addresses(number), *ANNOUNCED.addresses(number)]
            output = site.weave(
                OWNER,
                *("service", "add", name, str(agent.STREAM_PORT), f"{agent.UDP_PORT}/udp", f"--of=label:pool={name}"),
                f"--check=http:{agent.HEALTH_PORT}/health",
                f"--prefer-host={OWNER}",
                *(f"--external-ip={vip}" for vip in vips),
                *(f"--address=net:{subnet}" for subnet in DEFAULT_SUBNETS),
            )
            site.addresses[name] = [address for address in output.split() if address not in vips]
        for number, host in enumerate(HOSTS, 1):
            self._add_backends(host, number)
        self._wait_for_owner(OWNER)
        for host in {*HOSTS} - {OWNER}:
            site.underlay.run(
                host, "sysctl", "-qew", *(f"net.bridge.bridge-nf-call-{ip}tables=1" for ip in ("ip", "ip6"))
            )
        timeouts = [f"net.netfilter.nf_conntrack_udp_{name}={UDP_TIMEOUT_S}" for name in ("timeout", "timeout_stream")]
        for netns in (*map(site.underlay.netns, HOSTS), site.container_netns("c3")):
            kernel.run(*kernel.inside(netns, "sysctl", "-qw", *timeouts))

    def open_connections(self) -> None:
        """Open all connections. The first attempts may fail while the hosts learn their neighbours."""

        def attempt() -> list[str]:
            self._servers |= self._probe([key for key in connections if key not in self._working()], resume=False)
            return [f"{key}: {reply}" for key, reply in self._servers.items() if reply.startswith("!")]

        connections = [*self._connections()]
        probes.wait_for(attempt, lambda failures: not failures, "connections do not open", DEADLINE_S)

    def broken_connections(self) -> list[str]:
        """Use every connection again, with the server sending first. Return those that lost their server."""
        prober.broadcast(self._site, "push")
        before = self._servers
        self._servers = self._probe([*before], resume=True)
        return [
            f"{connection}: {before[connection]}, then {reply}"
            for connection, reply in self._servers.items()
            if reply.startswith("!")
            or not (reply == before[connection] or self._may_change(connection, before[connection], reply))
        ]

    def _may_change(self, connection: Connection, before: str, after: str) -> bool:
        """Return whether the docs allow another reply: a UDP flow leaves a draining backend, and its SNAT moves."""
        if connection.traffic != "UDP":
            return False
        server, source = before.split()
        is_masqueraded = any(source in addresses for addresses in self._site.bridge_addresses.values())
        return server in self._draining or (is_masqueraded and after.split()[0] == server)

    def _working(self) -> set[Connection]:
        return {connection for connection, reply in self._servers.items() if not reply.startswith("!")}

    def _connections(self) -> Iterator[Connection]:
        site = self._site
        targets = [(client, "egress IP", WAN.addresses(MACHINES["server"])) for client in ("c1", "direct2", "c3")]
        for name, number in SERVICES.items():
            by_arp = site.underlay.vip_subnet.addresses(number)
            targets += [
                ("lan", f"{name} by ARP", by_arp),
                ("remote", f"{name} by ARP", by_arp),
                ("remote", f"{name} by BGP", ANNOUNCED.addresses(number)),
                ("c3", f"service IP of {name}", site.addresses[name]),
                ("remote", f"service IP of {name} by BGP", site.addresses[name]),
            ]
        for (client, target, addresses), traffic, number in product(targets, ("STREAM", "UDP"), range(CONNECTIONS)):
            yield from (Connection(client, target, address, traffic, number) for address in addresses)

    def _probe(self, connections: list[Connection], *, resume: bool) -> dict[Connection, str]:
        batches: dict[str, list[Connection]] = {}
        for connection in connections:
            batches.setdefault(connection.client, []).append(connection)
        for client, batch in batches.items():
            self._site.agents[client].send(
                "probe", [connection.probe(resume=resume) for connection in batch], TIMEOUT_S
            )
        return {
            connection: reply
            for client, batch in batches.items()
            for connection, (reply,) in zip(batch, self._site.agents[client].receive(), strict=True)
        }

    def _add_backends(self, host: str, number: int) -> None:
        site = self._site
        for service in SERVICES:
            name = f"{service}{number}"
            netns = namespace(site.lab.name, host, name)
            kernel.add_namespace(netns)
            site.start_agent(name, kernel.NETNS_DIR / netns)
            options = [f"--label=pool={service}", *(["--default-route"] if service == "direct" else [])]
            options += ["--label=app=bank"] if name in EGRESS_BACKENDS else []
            subnets = [f"net:{subnet}" for subnet in DEFAULT_SUBNETS]
            site.addresses[name] = site.weave(host, "attach", *options, *subnets, netns).split()
            self._backends.append(name)
        if number >= len(HOSTS):
            self._wait_until_settled()

    def _upgrade(self) -> None:
        """Replace the routers of the last release, the owner last."""
        for host in sorted(HOSTS, key=OWNER.__eq__):
            self._site.lab.kill(host, signal.SIGTERM)
            self._site.lab.start(host)
            self._wait_until_settled()
            self._wait_for_owner(OWNER)
            broken = self.broken_connections()
            assert not broken, "\n".join([f"after the upgrade of {host}:", *broken])

    def _restart(self, *hosts: str) -> None:
        for host in hosts:
            self._site.lab.kill(host, signal.SIGTERM)
        self._wait_for_paths(len(HOSTS))
        broken = self.broken_connections()
        assert not broken, f"while no router runs on {', '.join(hosts)}: {broken}"
        for host in hosts:
            self._site.lab.start(host)
        self._wait_until_settled()
        self._wait_for_owner(OWNER)

    def _reload_firewalls(self) -> None:
        for host in HOSTS:
            self._site.underlay.run(host, "nft", "flush", "ruleset")
            self._site.underlay.load_firewall(host)
            self._site.underlay.run(host, "nft", DROP_INVALID)
        for host in HOSTS:
            probes.wait_for(
                partial(self._site.lab.execute, host, "nft", "list", "tables"),
                lambda done: (
                    {"weave_inbound", "weave_outside_nat", "weave_nat", "weave_egress"} <= {*done.stdout.split()}
                ),
                f"{host} does not restore its tables",
                DEADLINE_S,
            )

    def _drain(self) -> None:
        self._draining = {f"{service}1" for service in SERVICES}
        output = self._site.weave(OWNER, "drain")
        assert "(service direct)" in output, output
        assert "(SNAT for " in output, output
        self._wait_for_paths(len(HOSTS) - 1)

    def _undo_drain(self) -> None:
        self._site.weave(OWNER, "drain", "--undo")
        self._wait_until_settled()
        self._wait_for_owner(OWNER)

    def _stop_owner(self) -> None:
        self._draining = set()
        self._site.weave(OWNER, "stop")
        self._wait_for_paths(len(HOSTS) - 1)

    def _unplug_owner(self) -> None:
        """Disconnect the stopped host. No UDP flow of an external client to another host's backend depends on it."""
        self._site.underlay.run(OWNER, "ip", "link", "set", "eth0", "down")
        lost = {f"{service}1" for service in SERVICES}
        self._servers = {
            connection: reply
            for connection, reply in self._servers.items()
            if connection.traffic == "UDP" and connection.client in ("lan", "remote") and reply.split()[0] not in lost
        }
        assert any(reply.startswith("snat") for reply in self._servers.values())

    def _wait_until_settled(self) -> None:
        self._site.wait_for_links()
        self._site.wait_for_backends(*self._backends)
        self._wait_for_paths(len(HOSTS))

    def _wait_for_paths(self, count: int) -> None:
        for name, number in SERVICES.items():
            for address in (*ANNOUNCED.addresses(number), *self._site.addresses[name]):
                probes.wait_for(
                    partial(self._site.underlay.next_hops, address),
                    lambda hops: len(hops) == count,
                    f"the gateway does not have {count} paths to {address}",
                    DEADLINE_S,
                )

    def _wait_for_owner(self, owner: str) -> None:
        """Wait until all hosts report this owner for every VIP, and no other host has a proxy entry for a VIP."""
        vips = {vip for number in SERVICES.values() for vip in self._site.underlay.vip_subnet.addresses(number)}
        vips.update(LAN.addresses(EGRESS_IP))
        for host in HOSTS:
            self._site.wait(
                host,
                lambda report: vips <= {vip["Address"] for vip in report["Outside"] if vip["Holder"] == owner},
                f"{owner} does not own the VIPs",
            )
        probes.wait_for(
            lambda: {host: proxied for host in HOSTS if (proxied := self._read_proxy_entries(host) & vips)},
            lambda entries: entries == {owner: vips},
            f"{owner} is not the only host that answers for the VIPs",
            DEADLINE_S,
        )

    def _read_proxy_entries(self, host: str) -> set[str]:
        entries = json.loads(self._site.underlay.run(host, "ip", "-json", "neighbour", "show", "proxy"))
        return {entry["dst"] for entry in entries}

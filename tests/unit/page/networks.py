"""Generated networks for the browser tests and the bench, served by the real web UI routes on a loopback port."""

import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

import trio

from tests.unit.api.fake import UNREACHABLE, FakeControl, report
from tests.unit.diagnosis.builders import check_report, finding
from weave.diagnosis.findings.hosts.mesh import mesh_findings, unreachable_hosts
from weave.diagnosis.findings.hosts.network import policy_denial_findings, summarise_mesh_size
from weave.diagnosis.status import parse_status
from weave.page import page_routes
from weave.router.http_servers import page_source, serve_metrics_port
from weave.traffic.services.findings import service_findings

Row = dict[str, Any]


class Network(FakeControl):
    """A router whose report and flows a test builds. Findings come from the router's own rules."""

    def __init__(self, hosts: int, prefix: str = "h") -> None:
        super().__init__()
        self.flows = self.Flows()
        self.host_addresses = [f"{prefix}{number}" for number in range(1, hosts + 1)]
        self.checks: list[tuple[object, ...]] = []
        self.ends: dict[str, Row] = {}
        self.the_report = known = report(Endpoints=[], Services=[], Outside=[], BGP=[])
        known["Router"] |= {
            "Name": self.host_addresses[0],
            "NickName": self.host_addresses[0],
            "Connections": [],
            "Targets": [],
        }
        known["Router"]["Peers"] = [
            {**known["Router"]["Peers"][0], "Name": host, "NickName": host, "Connections": []}
            for host in self.host_addresses
        ]
        known["Links"] = [
            {
                "Peer": host,
                "NickName": host,
                "Mode": "vxlan+wireguard",
                "Address": f"192.0.2.{number}",
                "MTU": 1370,
                "Reason": "",
                "Codes": [],
                "Quality": {"RTTms": 0.3 + number % 7 / 10, "LossPercent": 0},
            }
            for number, host in enumerate(self.host_addresses[1:], 2)
        ]
        known["IPAM"] |= {
            "Entries": [],
            "PendingAllocates": [],
            "PendingClaims": [],
            "Conflicts": [],
            "Owners": [
                {
                    "Peer": host,
                    "Nickname": host,
                    "IPs": 2**20 // hosts,
                    "Percent": 100 / hosts,
                    "Active": None,
                    "Reachable": True,
                }
                for host in self.host_addresses
            ],
        }
        known["DNS"] |= {"Entries": [], "Counters": {}}

    class Flows:
        def __init__(self) -> None:
            self.reply: Row = {"Flows": [], "Missing": {}, "LeftOut": 0, "Requests": []}

        async def report(self, query: object) -> Row:
            return self.reply

    def add(self, workload: str, replicas: int, labels: Mapping[str, str] | None = None) -> list[Row]:
        """Add the containers WORKLOAD-1, WORKLOAD-2 and so on, and return their flow ends."""
        known, added = self.the_report, []
        endpoints, names = list(known["Endpoints"]), list(known["DNS"]["Entries"])
        for replica in range(1, replicas + 1):
            number, name = len(endpoints), f"{workload}-{replica}"
            host, address = (
                self.host_addresses[number % len(self.host_addresses)],
                f"10.32.{number // 250}.{number % 250 + 1}",
            )
            identity = f"{number * 2654435761 % 2**32:08x}" * 8
            endpoints.append(
                {
                    "Addresses": [f"{address}/12"],
                    "ContainerID": identity,
                    "Interface": "ethwe",
                    "MAC": "02:00:00:00:00:01",
                    "Local": host == self.host_addresses[0],
                    "Peer": host,
                    "NickName": host,
                    "Labels": {"app": workload} if labels is None else labels,
                }
            )
            names.append(
                {
                    "Hostname": f"{name}.weave.local.",
                    "Origin": host,
                    "ContainerID": identity,
                    "Address": address,
                    "Reachable": True,
                }
            )
            self.ends[name] = {"Name": name, "Address": address, "NickName": host, "ContainerID": identity}
            added.append(self.ends[name])
        known["Endpoints"], known["DNS"]["Entries"] = endpoints, names
        return added

    def connect(
        self, clients: Sequence[Row], servers: Sequence[Row], port: int, size: int | None = 50_000, policy: str = ""
    ) -> None:
        """Add a flow from each client to one of the servers; `policy` denies the flows."""
        self.flows.reply["Flows"] = [
            *self.flows.reply["Flows"],
            *(
                {
                    "From": client,
                    "To": servers[number % len(servers)],
                    "Protocol": "tcp",
                    "Port": port,
                    "Connections": 12 + number,
                    "Bytes": None if policy else size,
                    "SecondsAgo": 1.0 + number % 5,
                    "Verdict": "denied" if policy else "allowed",
                    "Policy": policy,
                    "Host": client["NickName"],
                }
                for number, client in enumerate(clients)
            ),
        ]

    def serve(self, name: str, port: str, backends: Sequence[Row], external_ip: str = "") -> None:
        """Add a service."""
        vips = (
            [
                {
                    "Address": external_ip,
                    "For": [f"service {name}"],
                    "Holder": self.host_addresses[1],
                    "Hosts": [{"NickName": "h1", "State": "next", "Reason": "", "Code": ""}],
                }
            ]
            if external_ip
            else []
        )
        self.the_report["Outside"] += vips
        row = {"Container": name, "State": "up", "Port": "tcp/80", "ProxyAddresses": []}
        site = {"Name": f"{name}.example.com", "Project": name, "Backends": [{**end, **row} for end in backends]}
        self.the_report.setdefault("Sites", []).append(site)
        self.the_report["Services"].append(
            {
                "Name": name,
                "Addresses": [f"10.40.0.{len(self.the_report['Services']) + 1}"],
                "Ports": [port],
                "Of": f"label:app={name}",
                "Outside": vips,
                "SecondsDown": 0 if backends else 600,
                "Conflicts": [],
                "Backends": [{**end, "State": "up", "Reason": "", "SeesClients": False} for end in backends],
            }
        )

    def fail(self, host: str) -> None:
        """Make a host unreachable."""
        known = self.the_report
        known["Router"]["Peers"][self.host_addresses.index(host)] |= UNREACHABLE
        for row in (*known["IPAM"]["Owners"], *known["DNS"]["Entries"]):
            row["Reachable"] &= host not in (row.get("Peer"), row.get("Origin"))
        for backend in (row for service in known["Services"] for row in service["Backends"]):
            backend["State"] = "unreachable" if backend["NickName"] == host else backend["State"]
        known["Router"]["Connections"].append(
            {
                "Address": f"192.0.2.{self.host_addresses.index(host) + 1}:6783",
                "State": "failed",
                "Info": "the host has not answered for 8 s",
                "Failure": {"Code": "dead", "Cause": "the host has not answered for 8 s", "Remedy": ""},
                "Outbound": True,
                "Name": None,
                "NickName": None,
                "Attrs": {},
            }
        )
        self.flows.reply["Missing"][host] = "is not reachable"

    async def check(self, source, destination, port, *, repair=True):
        known = self.the_report
        if source is None:
            found = [
                *mesh_findings(parse_status(known)),
                *service_findings(known["Services"]),
                *policy_denial_findings(self.flows.reply["Flows"]),
            ]
            return check_report(
                found,
                hosts=self.host_addresses,
                unresponsive=[*map(str, unreachable_hosts(parse_status(known)))],
                summary=summarise_mesh_size(parse_status(known), len(self.host_addresses)),
            )
        self.checks.append((source, destination, port, repair))
        hops = [
            {"Host": host, "Place": place, "There": there, "Back": 0}
            for host, place, there in (
                ("h1", "the veth of the client", 3),
                ("h1", "tunnel vxlan", 3),
                ("h2", "tunnel vxlan", 3),
                ("h2", "the veth of the server", 0),
            )
        ]
        cause = finding(
            "broken",
            "policy",
            "h2",
            "tcp/5432: ingress is denied: default/db-clients",
            "to show the matching rules, run",
            f"weave policy trace {source} {destination} {port}",
        )
        return check_report(
            [cause],
            hosts=self.host_addresses,
            unresponsive=[],
            summary="",
            paths=[
                {
                    "Trace": {"To": {"Address": destination}},
                    "Packets": [probes(port, 0, "the packets were lost on h2", hops)],
                }
            ],
        )


def probes(flow: str, answered: int, text: str, hops: Sequence[Row] = ()) -> Row:
    """Return the result of three probes."""
    verdict = {"State": "ok" if answered else "broken", "Text": f"{flow}: {text}"}
    return {"Flow": flow, "Sent": 3, "Answered": answered, "Hops": list(hops), "Verdict": verdict}


def external(address: str) -> Row:
    """Return the flow end of an address outside the network."""
    return {"Name": address, "Address": address, "NickName": "", "ContainerID": ""}


def healthy(hosts: int = 3, scale: int = 1) -> Network:
    """Return a shop with 40 containers, times `scale`."""
    net = Network(hosts)
    web, api, worker, db, cache, queue, search, mail, _ = (
        net.add(name, replicas * scale)
        for name, replicas in (
            ("web", 9),
            ("api", 8),
            ("worker", 8),
            ("db", 2),
            ("cache", 3),
            ("queue", 2),
            ("search", 2),
            ("mail", 1),
            ("cron", 5),
        )
    )
    net.serve("shop", "443:8443/tcp", web, "192.0.2.200")
    net.serve("api", "80:8080/tcp", api)
    net.connect([external(f"203.0.113.{number}") for number in range(1, 13)], web, 8443, None)
    net.connect(web, api, 8080, 900_000)
    for clients, servers, port, size in (
        (api, db, 5432, 2_000_000),
        (api, cache, 6379, 200_000),
        (api, queue, 5672, 9000),
        (api, search, 9200, 70_000),
        (worker, queue, 5672, 40_000),
        (worker, db, 5432, 300_000),
        (worker, mail, 25, 4000),
        (db[1:], db[:1], 5432, 500_000),
        (worker[:2], [external("198.51.100.80")], 443, 8000),
    ):
        net.connect(clients, servers, port, size)
    return net


def host_down() -> Network:
    net = healthy()
    net.fail("h3")
    return net


def denied() -> Network:
    net = healthy()
    net.connect([net.ends["cron-1"]], [net.ends["db-2"]], 5432, policy="default/db-clients (ingress)")
    return net


def no_backends() -> Network:
    net = healthy()
    net.serve("payments", "443/tcp", [])
    return net


def large() -> Network:
    """Return 300 containers on 10 hosts: the shop, and a data pipeline whose connections form cycles."""
    net = healthy(10, 5)
    ingest, kafka, etl, store, grafana = (net.add(name, 20) for name in ("ingest", "kafka", "etl", "store", "grafana"))
    for clients, servers, port in (
        (ingest, kafka, 9092),
        (etl, kafka, 9092),
        (etl, store, 9000),
        (kafka, etl, 7000),
        (grafana, store, 8123),
        (etl, [net.ends["db-1"]], 5432),
        (store, ingest, 80),
    ):
        net.connect(clients, servers, port, 400_000)
    return net


def home_lab() -> Network:
    """Return Compose projects with the names that their published files give them."""
    net = Network(3, "homeserver-")

    def add(project: str, service: str, replicas: int = 1) -> list[Row]:
        labels = {"com.docker.compose.project": project, "com.docker.compose.service": service}
        return net.add(f"{project}-{service}", replicas, labels)

    proxy = add("proxy", "traefik", 2)
    net.connect([external("203.0.113.1")], proxy, 443)
    for project, frontend, port, backends in (
        ("immich", "immich-server", 2283, {"immich-machine-learning": 3003, "database": 5432}),
        ("paperless-ngx", "webserver", 8000, {"gotenberg": 3000, "broker": 6379}),
        ("nextcloud-aio", "nextcloud-aio-apache", 11000, {"nextcloud-aio-notify-push": 7867}),
    ):
        servers = add(project, frontend)
        net.connect(proxy, servers, port)
        for service, backend_port in backends.items():
            net.connect(servers, add(project, service), backend_port)
    return net


def crowded(hosts: int, workloads: int, replicas: int, pairs: int) -> Network:
    """Return a network in which workloads connect to many others, without any structure."""
    net = Network(hosts)
    groups = [net.add(f"app{number}x", replicas) for number in range(workloads)]
    for number in range(pairs // replicas):
        client, server = number % workloads, (number * 7 + number // workloads * 13 + 1) % workloads
        net.connect(
            groups[client],
            groups[server],
            8000 + server % 3,
            1000 * (number % 97),
            "default/strict (ingress)" if number % 41 == 40 else "",
        )
    return net


NETWORKS = {
    "healthy": healthy,
    "host-down": host_down,
    "denied": denied,
    "no-backends": no_backends,
    "large": large,
    "home-lab": home_lab,
}


@contextmanager
def served(net: Network) -> Iterator[str]:
    """Serve the web UI of a network from a thread, and yield its URL."""
    scope, ready, started = trio.CancelScope(), threading.Event(), []

    async def run() -> None:
        with scope:
            async with trio.open_nursery() as nursery:
                port = await nursery.start(
                    partial(serve_metrics_port, net, "127.0.0.1", 0, page_routes(page_source(net)))
                )
                started.extend((port, trio.lowlevel.current_trio_token()))
                ready.set()

    thread = threading.Thread(target=trio.run, args=(run,))
    thread.start()
    assert ready.wait(60), "the web server did not start"
    try:
        yield f"http://127.0.0.1:{started[0]}/#token={net.ui_token}"
    finally:
        started[1].run_sync_soon(scope.cancel)
        thread.join()

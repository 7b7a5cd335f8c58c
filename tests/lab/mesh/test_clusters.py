"""Two existing sites behind NAT join through a relay. One host, h3, keeps its options.

    west 10.32.0.0/12                          hub                         east 10.48.0.0/13
    h2 192.168.1.2 ─┬─ NAT ─────────── h1 198.51.100.1 ─────────── NAT ─── h4 192.168.1.2
    h3 192.168.1.3 ─┘

The NAT gateways forward no ports and choose random source ports, so the sites have no direct path.
"""

import json
import signal
import sys
from dataclasses import replace
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest

from tests.lab.forking import ForkingLab
from tests.lab.policy import Controllers
from tests.lab.world import LAB, World, fresh
from tests.scripts import read_script
from weave.lab import kernel, probes
from weave.lab.names import SWITCH, UNDERLAY, namespace, underlay_address, underlay_mac
from weave.lab.state import LabHost, LabState, lab_directory

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("haproxy")]
HTTP_STATUS = read_script("http/print_status")
HUB = str(underlay_address(1))
SITES = {"h2": ("west", "192.168.1.2"), "h3": ("west", "192.168.1.3"), "h4": ("east", "192.168.1.2")}
GATEWAYS = {"west": 101, "east": 102}
"""The host numbers of the NAT gateways. The lab removes only namespaces that are named like hosts."""
OPTIONS = {
    "h1": ["--password=hub", "--ipalloc-range=none", "--cluster-name=hub", "--network-range=10.32.0.0/11,fd00:32::/48"],
    "h2": ["--password=west", "--ipalloc-range=10.32.0.0/12,fd00:32::/64", "192.168.1.3"],
    "h3": ["--password=west", "--ipalloc-range=10.32.0.0/12,fd00:32::/64", "192.168.1.2"],
    "h4": ["--password=east", "--ipalloc-range=10.48.0.0/13,fd00:32:0:1::/64"],
}
MASQUERADE = """table ip nat { chain leaving {
  type nat hook postrouting priority 100; oifname "eth0" masquerade fully-random; }; }"""
SHOW_CLIENT = read_script("tcp/client_address_server")
ASK = "import socket, sys; print(socket.create_connection((sys.argv[1], 7000), 5).recv(99).decode())"
EXPORT = read_script("router/post_exports")


class SitesLab(ForkingLab):
    """A lab whose hosts are behind the NAT gateway of their site, and connect only to the peers in their options."""

    def _add_host(self, state: LabState, name: str, number: int, options: list[str]) -> None:
        if name not in SITES:
            super()._add_host(state, name, number, OPTIONS[name])
            return
        site, address = SITES[name]
        gateway, host = namespace(self.name, f"h{GATEWAYS[site]}"), namespace(self.name, name)
        if gateway not in kernel.namespaces(gateway):
            kernel.add_underlay_switch(gateway)
            kernel.plug(
                namespace(self.name, SWITCH),
                gateway,
                port=site,
                mac=underlay_mac(GATEWAYS[site]),
                address=f"{underlay_address(GATEWAYS[site])}/{UNDERLAY.prefixlen}",
            )
            kernel.run("ip", "-n", gateway, "address", "add", "192.168.1.1/24", "dev", "br0")
            kernel.run(*kernel.inside(gateway, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"))
            kernel.run(*kernel.inside(gateway, "nft", "-f", "-"), stdin=MASQUERADE)
        kernel.add_namespace(host)
        kernel.plug(gateway, host, port=name, mac=underlay_mac(number), address=f"{address}/24")
        kernel.run("ip", "-n", host, "route", "add", "default", "via", "192.168.1.1")
        (lab_directory(self.name) / name).mkdir(mode=0o700)
        state.hosts[name] = LabHost(number, OPTIONS[name])

    def _start_router(self, state: LabState, name: str, *, initial_peers: int) -> None:
        super()._start_router(replace(state, hosts={name: state.hosts[name]}), name, initial_peers=0)


def join(net: World, host: str, token: str, *words: str) -> tuple[int, str]:
    done = net.lab.execute(host, "sh", "-c", f'echo {token} | weave "$@"', "sh", *words, timeout=60.0)
    return done.returncode, done.stderr if done.returncode else done.stdout


def restart(net: World, host: str, options: list[str]) -> None:
    net.lab.kill(host, signal.SIGTERM)
    net.lab.start(host, options=options)


def join_hub(net: World, host: str, token: str, folder: Path) -> None:
    site = SITES[host][0]
    status, options = join(
        net, host, token, "cluster", "join", HUB, f"--name={site}", f"--save-password={folder}/{site}.new"
    )
    assert status == 0, options
    (folder / site).write_text(site)
    restart(net, host, [*options.split(), f"--accept-password-file={folder / site}", *OPTIONS[host][1:]])


def cluster_routes(net: World, place: str) -> set[str]:
    lines = net.inside(place, "sh", "-c", "ip -4 route; ip -6 route").splitlines()
    return {line.split()[0] for line in lines if "metric 6785" in line}


def test_two_sites_behind_nat_join_through_a_relay_and_leave_again(tmp_path: Path) -> None:
    with fresh("clusters") as made:
        lab = SitesLab(made.lab.name)
        net = World(lab)
        lab.up(4)
        web, other, db = (lab.run(host, name) for host, name in (("h2", "web"), ("h3", "other"), ("h4", "db")))
        net.weave("h4", "dns-add", db[0], "-h", "web")
        net.weave("h4", "expose")
        token = net.weave("h1", "cluster", "invite").split()[-1]
        join_hub(net, "h2", token, tmp_path)

        token = net.weave("h1", "cluster", "invite").split()[-1]
        status, error = join(
            net,
            "h4",
            token,
            f"--socket={tmp_path}/none",
            "cluster",
            "join",
            HUB,
            "--name=twin",
            "--ipalloc-range=10.32.0.0/12",
            f"--save-password={tmp_path}/twin",
        )
        assert status == 1
        assert "overlaps cluster west; use --ipalloc-range 10.48.0.0/12" in error
        join_hub(net, "h4", token, tmp_path)

        check_joined(net, web, db)
        check_services(net, web, db)
        check_unchanged_host(net, web[0], other[0])
        controllers = Controllers(net, tmp_path / "policies")
        try:
            require_policy_enforced(net, controllers)
            check_leaving(net, db[0])
        finally:
            controllers.stop()


def check_joined(net: World, web: list[str], db: list[str]) -> None:
    """Running containers reach the other site through the relay, with their own addresses and by name."""
    for address in db:
        net.until(lambda address=address: net.reaches("web", address), bool, f"{address} is not reached", 60)
    assert [row["Address"] for row in net.report("h2")["Links"] if row["NickName"] == "h4"] == ["via h1"]
    with probes.run_in_background(net.lab, "db", sys.executable, "-ISuc", SHOW_CLIENT) as server:
        assert server.stdout is not None
        assert server.stdout.readline() == "up\n"
        assert net.python("web", ASK, "db.east.weave.local").strip() == web[0]
        # `weave check` probes the ports that web has used, so the server must still run.
        net.until(
            lambda: net.lab.execute("h2", "weave", "check", "web", "db.east").stdout,
            lambda seen: f"web reaches db.east ({db[0]})" in seen,
            "`weave check` does not reach db.east",
            60,
        )
    net.until(lambda: net.weave("h4", "flows"), lambda seen: "web.west" in seen, "flows do not name the cluster")
    assert [net.weave("h2", "dns-lookup", name).split()[0] for name in ("web", "web.east")] == [web[0], db[0]]
    assert net.reaches("h2", db[0])
    net.container("h2", "new")
    assert cluster_routes(net, "new") == {"10.48.0.0/13", "fd00:32:0:1::/64"}
    assert "reserved for other clusters" in net.refused("h2", "expose", "10.48.9.9/11")
    assert "west (local), east (connected), hub (connected)" in net.weave("h2", "status")
    net.until(
        lambda: net.lab.execute("h4", "weave", "check").stdout,
        lambda seen: "west (connected)" in seen and "BROKEN" not in seen,
        "east is not healthy",
        60,
    )
    report = net.report("h2")
    assert report["Router"]["Warnings"] == []
    assert {row["NickName"] for row in report["Endpoints"]} == {"h2", "h3"}, "policy would select foreign containers"


def check_services(net: World, web: list[str], db: list[str]) -> None:
    """A weave service and an exported service of east work in west, through IPs of west's range."""
    export = {
        "service": "shop/db",
        "created": 1,
        "headless": False,
        "families": [4, 6],
        "ports": [["", "tcp", 7000, 0, ""]],
        "backends": [[address, "", [7000]] for address in db],
    }
    with probes.run_in_background(net.lab, "db", sys.executable, "-ISuc", SHOW_CLIENT) as server:
        assert server.stdout is not None
        assert server.stdout.readline() == "up\n"
        net.weave("h4", "service", "add", "store", "7000", "--of=db", "--check=none")
        net.python("h4", EXPORT, json.dumps({"changed": [export]}))
        for name in ("store.east.weave.local", "db.shop.svc.clusterset.local"):
            found = net.until(
                lambda name=name: net.lab.execute("h2", "weave", "dns-lookup", name).stdout.split(),
                bool,
                f"{name} does not resolve",
            )
            assert ip_address(found[0]) in ip_network("10.32.0.0/12")
            net.until(
                lambda name=name: net.lab.execute("web", sys.executable, "-ISc", ASK, name).stdout.strip(),
                lambda client: client == web[0],
                f"{name} does not answer",
            )
    assert "2 in east" in net.weave("h2", "cluster", "services")


def check_unchanged_host(net: World, web: str, other: str) -> None:
    """The host that keeps its options allocates and forwards as before, and has only the peers of its own cluster."""
    net.until(lambda: net.reaches("web", other), bool, "h3 is not reached")
    net.container("h3", "later")
    net.until(lambda: net.reaches("later", web), bool, "a new container on h3 reaches nothing")
    report = net.report("h3")
    assert (report["IPAM"]["Status"], report["IPAM"]["Conflicts"]) == ("ready", [])
    assert {row["NickName"] for row in report["Router"]["Peers"]} == {"h2", "h3"}


def require_policy_enforced(net: World, controllers: Controllers) -> None:
    """A container that allows `world` admits only the containers of the other cluster that a selector names."""
    ingress = [
        {"fromEntities": ["world"]},
        {"fromEndpoints": [{"matchLabels": {"app": "client", "io.cilium.k8s.policy.cluster": "east"}}]},
        {
            "fromEndpoints": [{"matchLabels": {"io.cilium.k8s.policy.cluster": "east"}}],
            "toPorts": [{"ports": [{"port": "8080", "protocol": "TCP"}], "rules": {"http": [{"method": "GET"}]}}],
        },
    ]
    controllers.directory.mkdir()
    (controllers.directory / "server.json").write_text(
        json.dumps(
            {
                "apiVersion": "cilium.io/v2",
                "kind": "CiliumNetworkPolicy",
                "metadata": {"name": "server"},
                "spec": {"endpointSelector": {"matchLabels": {"app": "server"}}, "ingress": ingress},
            }
        )
    )
    server = net.container("h2", "server", "--label=app=server")
    net.until(lambda: net.reaches("db", server), bool, "the server is not reached without policy")
    controllers.start("h2")
    client = net.container("h4", "client", "--label=app=client")
    net.until(lambda: net.reaches("client", server), bool, "the selected container of east is denied")
    assert not net.reaches("db", server)
    assert "in clusters io.cilium.k8s.policy.cluster=east" in net.weave("h2", "policy", "trace", client, server)
    with probes.run_in_background(net.lab, "server", sys.executable, "-m", "http.server", "8080"):
        net.until(
            lambda: [
                net.lab.execute("db", sys.executable, "-ISc", HTTP_STATUS, server, method).stdout.strip()
                for method in ("GET", "POST")
            ],
            lambda statuses: statuses == ["200", "403"],
            "the HTTP proxy does not filter the requests from east",
        )


def check_leaving(net: World, db: str) -> None:
    """Leaving removes routes, names and endpoints. A restart without the options removes the routes too."""

    def neighbours() -> str:
        return net.inside("h2", "ip", "neighbour", "show", "dev", "weave", "nud", "permanent", "nud", "noarp")

    assert f"{db} " in neighbours()
    assert cluster_routes(net, "db") == {"10.32.0.0/12", "fd00:32::/64"}
    net.weave("h2", "cluster", "leave")
    for place in ("web", "h2", "db", "h4"):
        net.until(lambda place=place: cluster_routes(net, place), lambda seen: not seen, f"{place} keeps routes")
    net.until(neighbours, lambda seen: f"{db} " not in seen, "h2 keeps the endpoint")
    assert net.lab.execute("h2", "weave", "dns-lookup", "db.east").stdout == ""
    net.until(lambda: net.inside("web", "nft", "list", "ruleset"), lambda seen: db not in seen, "web keeps a backend")
    assert "west     10.32.0.0/12,fd00:32::/64      left" in net.weave("h4", "cluster", "ls")
    net.inside("db", "ip", "route", "add", "10.32.0.0/12", "dev", "ethwe", "metric", "6785")
    restart(net, "h4", OPTIONS["h4"])
    net.until(lambda: cluster_routes(net, "db"), lambda seen: not seen, "db keeps a route without --cluster-name")

"""A host reboots: the kernel state is lost, and the router restores the host from its state files.

The tables that only Docker fills (`router.networks`, `router.returning`) are not covered: this lab runs no Docker.
"""

import json
import re
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

from store import Delete, Put, open_store
from tests.conformance.cni.plugins import REFERENCE
from tests.lab.runtimes.test_cni import SHIM
from tests.lab.world import LAB, TRUSTED, World, names_of, view_of, world
from weave.lab import kernel, probes
from weave.lab.names import SWITCH, namespace
from weave.wire import pack, unpack

pytestmark = LAB
DUAL_STACK = (*TRUSTED, "--ipalloc-range=10.32.0.0/12,fd00:32::/64")
EXTERNAL_IP, EGRESS_IP, LOAD_BALANCER_IP = "198.51.100.50", "198.51.100.60", "198.51.100.70"
LAN_CLIENT = "198.51.100.200/24"


@pytest.fixture
def hosts() -> Iterator[World]:
    with world("reboot", 2, DUAL_STACK) as made:
        yield made


def connect(hosts: World, client: str, address: str) -> None:
    """Wait until the server `web` answers a client at this address."""
    hosts.until(
        lambda: hosts.python(client, probes.CLIENT, "80", address).split()[1:],
        lambda seen: seen == ["web"],
        f"{client} does not reach web at {address}",
        40,
    )


def configuration(hosts: World) -> dict[str, Any]:
    """Return the part of h1's state that does not depend on its containers."""
    report = hosts.report("h1")
    rows = {command: json.loads(hosts.weave("h1", command, "ls", "--json")) for command in ("service", "egress")}
    return {
        "peer": report["Router"]["Name"],
        "targets": sorted(report["Router"]["Targets"]),
        "ring": view_of(report)["ring"],
        "ring6": [(row["Token"], row["Peer"]) for row in report["IPAM6"]["Entries"]],
        "exposed": sorted(report["Bridge"]["Addresses"]),
        "static name": names_of(report).get("printer"),
        "services": [(row["Name"], row["Addresses"]) for row in rows["service"]],
        "egress": [row["Address"] for row in rows["egress"]],
    }


def allocations(hosts: World) -> set[str]:
    owned = hosts.lab.client("h1").request_json("GET", "ip")
    assert isinstance(owned, dict)
    return {row["containerid"] for row in owned["owned"]}


def add_interfaces_through_cni(hosts: World, directory: Path) -> None:
    """Give the container `db` an interface from another plugin, with a lease from weave-ipam."""
    netns = namespace(hosts.lab.name, "h1", "db")
    config = directory / "lan.conf"
    config.write_text(
        json.dumps(
            {
                "cniVersion": "1.0.0",
                "name": "lan",
                "type": "macvlan",
                "master": "eth0",
                "ipam": {
                    "type": "host-local",
                    "dataDir": str(directory / "leases"),
                    "ranges": [[{"subnet": "192.0.2.0/24"}]],
                },
            }
        )
    )
    hosts.weave("h1", "attach", "--plugin", str(config), netns)
    (directory / "weave-ipam").symlink_to(SHIM)
    kernel.run(
        "env",
        f"WEAVE_SOCKET={hosts.lab.socket('h1')}",
        "CNI_COMMAND=ADD",
        "CNI_CONTAINERID=leased",
        f"CNI_NETNS={kernel.NETNS_DIR / netns}",
        "CNI_IFNAME=eth1",
        f"CNI_PATH={REFERENCE}",
        str(directory / "weave-ipam"),
        stdin=json.dumps({"cniVersion": "1.0.0", "name": "pods", "type": "bridge", "ipam": {"type": "weave-ipam"}}),
    )


def configure(hosts: World, directory: Path) -> None:
    """Store every kind of state on h1."""
    for host in ("h1", "h2"):
        hosts.weave(host, "expose", "-h", f"{host}.weave.local")
    hosts.weave("h1", "expose", "net:fd00:32::/64")
    hosts.weave("h1", "expose", "--without-masquerade", "10.99.0.1/24", "fd00:99::1/64")
    hosts.weave("h1", "connect", "198.51.100.9")
    hosts.weave("h1", "dns-add", "10.99.0.7", "-h", "printer.weave.local")
    hosts.container("h1", "db", "--default-route", "--label", "app=db")
    add_interfaces_through_cni(hosts, directory)
    hosts.weave("h1", "service", "add", "shop", "80", "--of", "web", "--outside", EXTERNAL_IP)
    hosts.weave("h1", "egress", "add", EGRESS_IP, "--from", "label:app=db")
    hosts.lab.client("h1").request_json(
        "POST",
        "load-balancers",
        body={
            "begins": True,
            "ends": True,
            "changed": [
                {"service": "default/lb", "addresses": [LOAD_BALANCER_IP, "2001:db8::70"], "ports": [], "nodes": ["h1"]}
            ],
        },
    )


@pytest.mark.timeout(400)
def test_a_host_with_every_kind_of_stored_state_survives_a_reboot(hosts: World, tmp_path: Path) -> None:
    kernel.run("ip", "-n", namespace(hosts.lab.name, SWITCH), "address", "add", LAN_CLIENT, "dev", "br0")
    configure(hosts, tmp_path)
    web = hosts.container("h2", "web", "--default-route")
    with probes.run_in_background(hosts.lab, "web", sys.executable, "-ISc", probes.SERVER, "80", "web"):
        connect(hosts, "db", "web")
        flows = hosts.state("h1") / "weave.db.flows"  # written once a minute
        hosts.until(lambda: flows.exists() and ".db" in flows.read_text(), bool, "the flow is not stored", 150)
        before = configuration(hosts)
        assert any("leased" in owner for owner in allocations(hosts))
        hosts.lab.kill("h1", signal.SIGTERM)
        for _ in ("after a graceful shutdown", "after a power cut"):
            hosts.lab.reboot("h1")
            hosts.connected("h1", "h2")
            hosts.until(lambda: configuration(hosts), lambda seen: seen == before, f"h1 does not restore {before}")
        assert "db" in hosts.weave("h1", "flows", "--since", "1d")
        assert LOAD_BALANCER_IP in json.dumps(hosts.report("h1"))
        assert all(
            f" {address} " in hosts.inside("h1", "ip", "address", "show", "weave") for address in before["exposed"]
        )
        hosts.wait("h2", lambda seen: "db" not in names_of(seen), "still has the name of the lost container", 40)
        hosts.until(
            lambda: allocations(hosts),
            lambda seen: not any(".db" in owner for owner in seen),
            "the addresses of the lost container are not released",
            40,
        )
        hosts.container("h1", "client", "--default-route", "--label", "app=db")
        for client, address in (("client", "shop"), ("h1", web), (SWITCH, EXTERNAL_IP)):
            connect(hosts, client, address)
        hosts.until(lambda: hosts.reaches("client", LAN_CLIENT.partition("/")[0]), bool, "egress does not work", 40)
    assert "Traceback" not in hosts.log("h1")


async def add_zones(path: Path) -> None:
    """Rewrite the IPv6 addresses in a state file as older versions stored `fd00:99::1%eth0/64`."""

    def zoned(text: str) -> str:
        return re.sub(r"(:.*)/", r"\1%eth0/", text)

    async with open_store(path) as store:
        for key, value in (await store.read("router.exposed")).items():
            await store.commit(
                [Delete("router.exposed", key), Put("router.exposed", zoned(key.decode()).encode(), value)]
            )
        for key, value in (await store.read("router.containers")).items():
            row: Any = unpack(value)
            await store.commit(
                [Put("router.containers", key, pack({**row, "addresses": [zoned(text) for text in row["addresses"]]}))]
            )


@pytest.mark.exhaustive
def test_a_state_file_with_zone_identifiers_opens(hosts: World) -> None:
    hosts.weave("h1", "expose", "fd00:99::1/64")
    hosts.container("h1", "db", "fd00:99::2/64")
    hosts.lab.kill("h1", signal.SIGTERM)
    trio.run(add_zones, hosts.state("h1") / "weave.db")
    hosts.lab.start("h1")
    listed = hosts.weave("h1", "ps")
    assert "fd00:99::1/64" in listed
    assert "fd00:99::2/64" in listed
    hosts.weave("h1", "hide", "fd00:99::1/64")
    hosts.lab.reboot("h1")
    assert "fd00:99::1" not in hosts.weave("h1", "ps")

"""An upgrade replaces the nftables tables of release 447b88c atomically, and keeps their peers and subnets."""

import json
from collections.abc import Iterator
from ipaddress import ip_network
from pathlib import Path

import pytest

from weave.controllers.networks import isolation_ruleset
from weave.net.datapath import Datapath
from weave.net.firewall.tables import nftables_for_netns
from weave.netlink.nftables import get_generation, read_generation
from weave.nft.hooks import BRIDGED_ISOLATION, ROUTED_ISOLATION
from weave.nft.managed import ManagedTable
from weave.nft.mark_boundary import ip_boundary_chains

from .hosts import LAB, Host, underlay

pytestmark = LAB


@pytest.fixture
def host() -> Iterator[Host]:
    with underlay() as lan:
        made = lan.host(1)
        made.place.run("nft", "-f", str(Path(__file__).with_name("released_tables.nft")))
        yield made


def chains(host: Host, table: str) -> set[str]:
    listed = json.loads(host.place.run("nft", "-j", "list", "chains"))["nftables"]
    return {item["chain"]["name"] for item in listed if item.get("chain", {}).get("table") == table}


def generation(host: Host) -> int:
    with nftables_for_netns(host.place.descriptor).keep_socket_open() as netlink:
        return read_generation(netlink.query(get_generation(), "read the generation"))


async def test_datapath_replaces_its_tables_without_a_gap(host: Host) -> None:
    before = generation(host)
    async with Datapath.open(host.config, netns=host.place.descriptor):
        assert generation(host) == before + 2, "one transaction for guard and NAT, and one for the port guard"
    boundary = {chain.name for chain in ip_boundary_chains("weave", 6784)}
    assert chains(host, "weave") == {"guard", "untracked", "forward", "revision", *boundary}
    assert chains(host, "weave_nat") == {
        "keep_source",
        "snat_inbound",
        "source_nat",
        "set_snat_ttl",
        "mark_snat",
        "revision",
    }
    assert chains(host, "weave_ports") == {"guard", "advertised", "unmark_tunnel", "revision"}
    assert "192.0.2.2" in host.place.run("nft", "list", "set", "inet", "weave", "vteps4")
    nat = host.place.run("nft", "list", "table", "inet", "weave_nat")
    assert "masquerade 10.32.0.0/12 out" in nat
    assert "elements = { 10.32.0.1 }" in nat


async def test_docker_isolation_replaces_both_tables_in_one_transaction(host: Host) -> None:
    before = generation(host)
    tables = isolation_ruleset.isolation_tables(
        [ip_network("10.40.1.0/24")], {}, isolation_ruleset.HostIsolationConfig("weave", "02:00:00:00:00:01")
    )
    await ManagedTable(
        "test",
        (BRIDGED_ISOLATION, ROUTED_ISOLATION),
        lambda: tables,
        impact="no isolation",
        kernel=nftables_for_netns(host.place.descriptor),
    ).apply()
    assert generation(host) == before + 1
    assert chains(host, "weave_walls") == {"from_10-40-1-0_24", "forward", "validate_mark", "revision"}

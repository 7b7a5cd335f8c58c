"""`nft` loads the tables of VIPs and egress IPs, and updates them by difference."""

import os
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from ipaddress import ip_address, ip_network

import pytest

from tests.lab.world import LAB
from weave.net.host.namespace import new_namespace, run_in_netns
from weave.nft import runner as nft
from weave.nft.kernel import Nftables
from weave.nft.table import Table, element_diff_script, element_replacement_script, table_replacement_script
from weave.traffic.balancing.pools import BackendAddress, Frontend, Pool
from weave.traffic.egress.ruleset import EgressBridge, EgressTableContents, egress_tables
from weave.traffic.external_ips.ruleset import ReturnPathConfig, missing_backend_set_elements, return_path_tables

pytestmark = LAB
MAC = "02:00:00:00:00:01"
RANGES = (ip_network("10.32.0.0/12"), ip_network("fd00:32::/64"))


def addresses(number: int) -> list[tuple[str, str]]:
    return [(f"192.0.2.{number}", f"10.32.0.{number}"), (f"2001:db8::{number}", f"fd00:32::{number}")]


def vip_tables(number: int) -> Sequence[Table]:
    members = {
        Frontend(ip_address(vip), *ports): [BackendAddress(ip_address(backend), 8080)]
        for (vip, _), (_, backend) in zip(addresses(1) + addresses(number), addresses(number) * 2, strict=True)
        for ports in (("tcp", 80), ("udp", 53), ("udp", 1000, 2000 + number), ("tcp", 1500, 1600))
    }
    return return_path_tables(
        ReturnPathConfig(
            members,
            [ip_address(backend) for _, backend in addresses(number)],
            RANGES,
            "weave",
            MAC,
            frozenset({f"02:00:00:00:01:0{number}"}),
        )
    )


def egress(number: int) -> Sequence[Table]:
    snat = {ip_address(client): ip_address(vip) for vip, client in addresses(number)}
    internal = frozenset({*RANGES, ip_network(f"198.51.100.{number}")})
    return egress_tables(
        EgressTableContents(dict.fromkeys(snat, MAC), snat, snat, internal), EgressBridge("weave", MAC, MAC)
    )


@pytest.mark.parametrize("tables", [vip_tables, egress])
async def test_elements_change_without_replacing_the_table(tables) -> None:
    namespace = new_namespace()
    try:
        for text in (
            "".join(map(table_replacement_script, tables(1))),
            "".join(map(element_diff_script, tables(1), tables(2), strict=True)),
            "".join(map(element_diff_script, tables(2), tables(3), strict=True)),
            "".join(map(element_replacement_script, tables(1))),
        ):
            await nft.load(text, namespace, "load the tables", text)
    finally:
        os.close(namespace)


async def test_new_backends_are_added_by_netlink_as_nft_would_add_them() -> None:
    pools = {
        Frontend(ip_address(vip), "udp", 53, last): Pool((BackendAddress(ip_address(backend), 53),))
        for vip, backend in addresses(1)
        for last in (0, 60)
    }
    empty = ReturnPathConfig({}, frozenset(), RANGES, "weave", MAC)
    _, filled = return_path_tables(
        replace(empty, backends_by_frontend={key: pool.all_backends for key, pool in pools.items()})
    )
    namespace = new_namespace()
    try:
        await nft.load(table_replacement_script(filled), namespace, "load the table", "")
        kernel = Nftables(namespace, partial(run_in_netns, namespace))
        added = missing_backend_set_elements(empty, pools)
        assert len(added) == len(pools)
        assert all(kernel.element_keys(filled.name, element.set_name) == [element.key] for element in added)
    finally:
        os.close(namespace)

"""A restarted router gives the host's firewall the egress subnets of the previous router process."""

from ipaddress import ip_network
from pathlib import Path

import pytest

from weave.controllers.networks.firewall.forwarded_subnets import ForwardedSubnets
from weave.model.addresses import IPNetwork

NONE = frozenset[IPNetwork]()
ONE = frozenset({ip_network("10.2.0.0/24")})
TWO = frozenset({ip_network("10.3.0.0/24"), ip_network("fd00:2::/64")})


@pytest.mark.parametrize("history", [[], [ONE], [ONE, TWO], [TWO, NONE], [ONE, NONE, ONE]])
async def test_each_restart_restores_the_last_subnets(tmp_path: Path, history: list[frozenset[IPNetwork]]) -> None:
    updates: list[frozenset[IPNetwork]] = []

    async def update_firewall(subnets: frozenset[IPNetwork]) -> None:
        updates.append(subnets)

    forwarded = ForwardedSubnets(tmp_path / "weave.sock", update_firewall)
    await forwarded.restore()
    for subnets in history:
        await forwarded.replace(subnets)
        forwarded = ForwardedSubnets(tmp_path / "weave.sock", update_firewall)
        await forwarded.restore()
        assert updates[-2:] == [subnets, subnets]
    assert updates[0] == NONE

"""Which tables load in the network namespace of another user namespace, where recent kernels forbid header rewrites."""

import subprocess
from collections.abc import Iterator

import pytest
import trio

from tests.lab.net.hosts import LAB
from tests.lab.net.service_namespace import Namespace
from tests.unit.nft.rendered import FIRST, POLICY, TEXTS, V4
from weave.net.firewall.ruleset import nat_table
from weave.net.host.namespace import namespace
from weave.nft import hooks
from weave.nft.header_rewrites import can_rewrite_headers
from weave.nft.runner import passes_dry_run
from weave.nft.table import table_replacement_script
from weave.npc.ruleset.nft_text import render_ruleset
from weave.traffic.balancing.pools import BackendAddress, Frontend, Pool
from weave.traffic.balancing.slots import assign_hash_slots
from weave.traffic.services.tables import load_services_table

pytestmark = LAB
LOAD_BALANCERS = (hooks.SERVICES, hooks.INBOUND, hooks.VIP_DNAT, hooks.HOST_PORTS)
WITH_FALLBACK = ("policy", hooks.NAT, hooks.DNS_PORT_REWRITE, hooks.REPLY_SOURCE, hooks.PRIMARY_IP, *LOAD_BALANCERS)
UNAVAILABLE = (hooks.VIP_SNAT, hooks.VIP_RETURN_PATH, hooks.EGRESS_REDIRECT, *hooks.RELAYS.values())
"""docs/reference/installation.md lists the features of these tables."""


@pytest.fixture(scope="module")
def netns() -> Iterator[int]:
    command = ["unshare", "--map-root-user", "--net", "sh", "-c", "echo && exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as container:
        container.stdout.readline()
        with namespace(container.pid) as descriptor:
            yield descriptor


def test_only_the_known_tables_rewrite_headers(netns: int) -> None:
    refused = {name for name, text in TEXTS.items() if not trio.run(passes_dry_run, text, netns)}
    assert refused == (set() if can_rewrite_headers(netns) else set(map(str, (*WITH_FALLBACK, *UNAVAILABLE))))


def test_the_service_table_follows_the_namespace_of_its_container(netns: int) -> None:
    content = {Frontend(FIRST, "tcp", 80): assign_hash_slots(Pool((BackendAddress(FIRST + 1, 8080),)))}
    trio.run(load_services_table, netns, content)
    assert Namespace(netns).read() == content


def test_policy_and_masquerading_load_without_header_rewrites(netns: int) -> None:
    policy = render_ruleset(POLICY, bridge="weave", port_prefix="vethwe", multicast=True, can_rewrite_headers=False)
    assert trio.run(passes_dry_run, policy, netns)
    for pods, drops_unmarked_clients in ((None, True), (frozenset([FIRST]), False)):
        nat = table_replacement_script(nat_table([V4], bridge="weave", pods=pods, can_rewrite_headers=False))
        assert trio.run(passes_dry_run, nat, netns)
        assert ("drop" in nat) == drops_unmarked_clients

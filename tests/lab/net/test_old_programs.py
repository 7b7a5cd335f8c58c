"""Weave's rules as iptables 1.8.7 and nft 0.9.8 read them: these tools must save and restore a host's rules."""

import json
import os
import subprocess
from collections.abc import Iterator
from functools import partial

import pytest
import trio

from tests.lab.net.hosts import LAB, Place
from tests.lab.releases import Release, release
from tests.unit.nft.rendered import MAC, TABLES, TEXTS, V4, V6
from weave.net.host.namespace import new_namespace, run_in_netns
from weave.net.host_firewall.filters import NftFilter
from weave.net.host_firewall.rules import NetfilterHook, ReplaceChainRules, forwarding_rules, input_rules
from weave.net.model import RequiredInboundPort
from weave.nft import hooks
from weave.nft.hooks import TableName
from weave.nft.kernel import Nftables
from weave.nft.runner import strip_warnings
from weave.nft.table import element_command, parse_elements, table_replacement_script

pytestmark = LAB
SERVICES = (
    RequiredInboundPort("udp", 53, is_used_by_containers=True),
    RequiredInboundPort("tcp", 6783),
    RequiredInboundPort("esp"),
)


@pytest.fixture(scope="module")
def old() -> Release:
    return release("bullseye")


@pytest.fixture
def place() -> Iterator[Place]:
    descriptor = new_namespace()
    yield Place(descriptor)
    os.close(descriptor)


def pipe(place: Place, command: list[str], text: str | bytes = "") -> str:
    """Run a program in a namespace with this input, and return its output."""
    done = subprocess.run(
        place.command(*command),
        input=text.encode() if isinstance(text, str) else text,
        capture_output=True,
        check=False,
        timeout=20,
    )
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.decode()


def rules(saved: str) -> list[str]:
    return [line for line in saved.splitlines() if line.startswith("-A ")]


@pytest.mark.needs("iptables-nft")
@pytest.mark.parametrize(("version", "program"), [(4, "iptables"), (6, "ip6tables")])
def test_old_iptables_keeps_all_matches(old: Release, place: Place, version: int, program: str) -> None:
    place.run(f"{program}-nft", "-P", "INPUT", "DROP")
    table = NftFilter(TableName("ip" if version == 4 else "ip6", "filter"), place.descriptor, is_iptables_nft=True)
    subnet = V4 if version == 4 else V6
    fills = [
        ReplaceChainRules(NetfilterHook.INPUT.weave_chain, input_rules("weave", SERVICES)),
        ReplaceChainRules(NetfilterHook.FORWARD.weave_chain, forwarding_rules("weave", [subnet], ["docker0"])),
    ]
    trio.run(partial(table.apply_edits, fills))
    written = rules(pipe(place, [f"{program}-nft-save"]))
    assert len(written) == sum(len(fill.rules) for fill in fills)
    saved = pipe(place, old.command("xtables-nft-multi", f"{program}-save"))
    assert "-p tcp" in saved
    assert all("--dports 6783" in line for line in rules(saved) if "-p tcp" in line)
    pipe(place, old.command("xtables-nft-multi", f"{program}-restore"), saved)
    assert rules(pipe(place, old.command("xtables-nft-multi", f"{program}-save"))) == rules(saved)


@pytest.mark.parametrize("text", TEXTS.values(), ids=TEXTS)
def test_old_nft_loads_the_tables(old: Release, place: Place, text: str) -> None:
    for _ in range(2):  # the second time in place of the first
        pipe(place, old.command("nft", "-f", "-"), text)
    assert "weave" in pipe(place, old.command("nft", "list", "tables"))


@pytest.mark.parametrize("text", TEXTS.values(), ids=TEXTS)
def test_old_nft_lists_the_tables_that_the_nft_of_the_image_loads(old: Release, place: Place, text: str) -> None:
    """On Kubernetes, the router uses the nft of its image, which is from Debian 12. The node's nft may be older."""
    pipe(place, release("bookworm").command("nft", "-f", "-"), text)
    assert "weave" in pipe(place, old.command("nft", "list", "ruleset"))
    assert json.loads(strip_warnings(pipe(place, old.command("nft", "-j", "list", "ruleset"))))["nftables"]


@pytest.mark.parametrize("suite", ["bullseye", "bookworm"])
def test_each_nft_copies_the_next_hops_to_a_new_table(place: Place, suite: str) -> None:
    [table] = [table for table in TABLES if table and table.name == hooks.VIP_RETURN_PATH]
    [hops] = [nft_set for nft_set in table.sets if nft_set.name == "next_hops4"]
    nft = partial(pipe, place, release(suite).command("nft", "-f", "-"))
    kernel = Nftables(place.descriptor, partial(run_in_netns, place.descriptor))
    script = table_replacement_script(table)
    nft(script + element_command("add", table.name, hops.name, [f"305419896 : {MAC}"]))
    [before] = kernel.raw_elements(table.name, hops.name)
    elements = parse_elements(nft(f"list map {table.name} {hops.name}\n"))
    nft(script + element_command("add", table.name, hops.name, elements))
    assert kernel.raw_elements(table.name, hops.name) == [before]


def test_all_tables_of_the_router_are_tested() -> None:
    needs_newer_nft = {hooks.DIRECT}
    assert {*hooks.tables_owned_by(hooks.TableOwner.ROUTER)} - {
        table.name for table in TABLES if table
    } == needs_newer_nft

"""The configuration of docs/runtimes.md, called as Nomad calls it (client/allocrunner/networking_cni.go there).

h1   router <- weave-net, portmap      one after the other, each with the result of the one before
h2   a container that resolves the allocation
"""

import json
import re
import uuid
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.conformance.cni.plugin import Container, Plugin, container
from tests.conformance.cni.plugins import REFERENCE, SHIM
from tests.lab.world import LAB, World
from weave.lab import kernel
from weave.lab.names import namespace

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("/usr/lib/cni/portmap", "iptables")]
PAGE = Path(__file__).parents[3] / "docs" / "runtimes.md"
ALLOCATION = str(uuid.UUID(int=0xA110C))
ARGUMENTS = (
    "IgnoreUnknown=true;NOMAD_REGION=global;NOMAD_NAMESPACE=default;NOMAD_JOB_ID=shop;NOMAD_GROUP_NAME=web;"
    f"NOMAD_ALLOC_ID={ALLOCATION}"
)
PORT = {"runtimeConfig": {"portMappings": [{"hostPort": 23456, "containerPort": 8080, "protocol": "tcp"}]}}


@pytest.fixture
def allocation(shared: World) -> Iterator[tuple[Container, Container]]:
    """Add an allocation by both plugins; give it as each of them knows it, and delete it in reverse order."""
    found = re.search(r"```json\n(.*?)```", PAGE.read_text(encoding="utf-8").partition("\n## Nomad\n")[2], re.DOTALL)
    assert found is not None
    conflist = json.loads(found[1])
    weave_net, portmap = (
        Plugin(
            name=conf["type"],
            program=program,
            configuration={"name": conflist["name"], **conf},
            host=namespace(shared.lab.name, "h1"),
            path=str(REFERENCE),
            held=lambda: 0,
            environment={"WEAVE_SOCKET": str(shared.lab.socket("h1"))},
        )
        for conf, program in zip(conflist["plugins"], (SHIM, REFERENCE / "portmap"), strict=True)
    )
    with container(weave_net, conflist["cniVersion"], args=ARGUMENTS) as first:
        first.ident = ALLOCATION
        first.add()
        second = replace(first, plugin=portmap, extra={**PORT, "prevResult": first.result})
        second.add()
        try:
            yield first, second
        finally:
            second.delete().check_success()


def test_an_allocation_has_address_resolver_port_and_name(
    allocation: tuple[Container, Container], shared: World
) -> None:
    result = allocation[1].result
    [address] = result["ips"]
    local = result["interfaces"][address["interface"]]
    assert (local["name"], bool(local["sandbox"])) == ("eth0", True), "Nomad takes the first address in a sandbox"
    assert result["dns"]["nameservers"] == [address["gateway"]]
    assert "23456" in kernel.run(*kernel.inside(namespace(shared.lab.name, "h1"), "iptables", "-t", "nat", "-S"))

    plain = address["address"].partition("/")[0]
    assert ALLOCATION in shared.weave("h1", "ps")
    shared.wait(
        "h2",
        lambda seen: (
            ("web.shop.weave.local.", plain) in {(row["Hostname"], row["Address"]) for row in seen["DNS"]["Entries"]}
        ),
        "its name",
    )
    with shared.containers("h2", "client"):
        shared.until(lambda: shared.reaches("client", plain), bool, "it is not reached")

"""A router that expects a policy controller adds nothing before there is one, whatever configuration is used."""

import json
from ipaddress import ip_network
from typing import Any

import pytest
import trio

from tests.cni_requests import encode_request
from weave.cni.plan import RouterCniSettings
from weave.cni.request import RawCniRequest
from weave.controllers.cni.net import WeaveNetPlugin
from weave.controllers.cni.readiness import CniAddPreconditions
from weave.controllers.cni.server import CniServer

RANGE = ip_network("10.32.0.0/12")
CONF = {"cniVersion": "1.1.0", "name": "multus", "type": "weave-net"}


class AddressManager:
    """Addresses are always available; a request that gets this far has been admitted."""

    has_ipam_range = False


class Containers:
    """Refuse every container, in words that show how far it came."""

    async def refuse_if_attached(self, container: str, interface: str) -> None:
        raise AssertionError


def answer(verb: str, *, is_guarded: bool) -> tuple[int, Any]:
    unused: Any = None
    address_manager: Any = AddressManager()
    containers: Any = Containers()
    host = RouterCniSettings("weave", (RANGE,), (RANGE,), "weave.local.")
    plugin = WeaveNetPlugin(
        host=host,
        datapath=unused,
        address_manager=address_manager,
        exposure=unused,
        containers=containers,
        readiness=CniAddPreconditions(address_manager, lambda: None, lambda: is_guarded),
    )
    environment = {
        "CNI_COMMAND": verb,
        "CNI_CONTAINERID": "c1",
        "CNI_NETNS": "/proc/self/ns/net",
        "CNI_IFNAME": "eth0",
        "CNI_PATH": "/opt/cni/bin",
    }
    body = encode_request(RawCniRequest(environment, json.dumps(CONF).encode()))
    status, messages = trio.run(CniServer({"weave-net": plugin}, lambda *_: None).handle_request, "weave-net", body)
    return status, json.loads(messages or "{}").get("code")


@pytest.mark.parametrize(("verb", "code"), [("ADD", 11), ("STATUS", 50)])
def test_nothing_is_added_while_rules_that_are_expected_are_missing(verb: str, code: int) -> None:
    assert answer(verb, is_guarded=False) == (1, code)


@pytest.mark.parametrize(("verb", "reached"), [("ADD", (1, 999)), ("STATUS", (0, None))])
def test_requests_are_served_once_the_rules_stand(verb: str, reached: tuple[int, int | None]) -> None:
    assert answer(verb, is_guarded=True) == reached

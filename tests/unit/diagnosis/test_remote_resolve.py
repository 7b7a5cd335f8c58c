"""The RPC operation `resolve`: h1 asks h2 to resolve a name as its container c2 would."""

from dataclasses import replace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import MockClock

from tests.unit.api.fake import report
from tests.unit.controllers.rpc_wire import H1, Wire
from weave.api import codes
from weave.controllers.rpc import Handler, RpcChannel
from weave.diagnosis.paths.name_check import NameChecker
from weave.diagnosis.status import parse_status
from weave.diagnosis.trace.endpoints import endpoint_at
from weave.errors import EnvironmentFailure
from weave.model.addresses import IPAddress, ip_address

NAME = "api.example.org"
H1_STATUS = parse_status(report())
H2_STATUS = replace(H1_STATUS, endpoints=[replace(end, is_local=not end.is_local) for end in H1_STATUS.endpoints])
C2 = endpoint_at(H1_STATUS, next(end.addresses[0].ip for end in H1_STATUS.endpoints if not end.is_local), "c2")
NOT_TESTED: tuple[list[str], list[IPAddress]] = (["address-not-tested"], [])


def current_router(lookup: AsyncMock) -> Handler:
    """Return the request handler of h2, whose DNS lookups `lookup` replaces."""
    names: Any = NameChecker(Mock(), Mock(), Mock())
    names.resolve_name_as_container = lookup
    return lambda request: names.handle_resolve_request(H2_STATUS, request)


async def resolve(h2: Handler, name: str = NAME) -> tuple[list[str], list[IPAddress]]:
    """Return the codes of the findings, and the addresses, that h1 gets."""
    wire, remote = Wire(), C2.host.peer
    wire.ends = {peer: RpcChannel(wire.from_(peer), "test", h2) for peer in (H1, remote)}  # type: ignore[arg-type]
    names = NameChecker(Mock(), Mock(), wire.ends[H1])
    async with trio.open_nursery() as nursery:
        await nursery.start(wire.ends[remote].run)
        steps, addresses = await names.resolve_name_on_source_host(H1_STATUS, C2, name)
        nursery.cancel_scope.cancel()
    return [step.code for step in steps], addresses


@pytest.mark.parametrize("ips", [["192.0.2.91", "192.0.2.92"], ["2001:db8::91"]])
async def test_the_host_of_the_source_returns_the_addresses(ips: list[str], autojump_clock: MockClock) -> None:
    addresses = [*map(ip_address, ips)]
    step = codes.DNS_OK.finding(container="c2", name=NAME, addresses=ips, server="10.40.0.0")
    lookup = AsyncMock(return_value=([step], addresses))
    assert await resolve(current_router(lookup)) == ([step.code], addresses)
    _, source, name = lookup.call_args.args
    assert (source.address, source.user_argument, name) == (C2.address, "c2", NAME)


async def test_a_failed_lookup_returns_its_cause(autojump_clock: MockClock) -> None:
    lookup = AsyncMock(return_value=([codes.DNS_DISABLED.finding(container="c2")], []))
    assert await resolve(current_router(lookup)) == (["dns-disabled"], [])


async def test_a_source_without_a_known_namespace_is_not_tested(autojump_clock: MockClock) -> None:
    assert await resolve(current_router(AsyncMock(side_effect=EnvironmentFailure("unknown")))) == NOT_TESTED
    assert trio.current_time() == 0


async def test_an_invalid_name_is_not_looked_up(autojump_clock: MockClock) -> None:
    lookup = AsyncMock()
    assert await resolve(current_router(lookup), "not a name") == NOT_TESTED
    lookup.assert_not_called()

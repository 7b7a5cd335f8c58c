"""Implement CNI CHECK: compare a container's interface with the result of CNI ADD. No I/O.

The addresses and routes that weave created must still exist. Additional addresses and routes are allowed, because other
plugins, users and the container itself may add them.
"""

from collections.abc import Collection

from weave.cni.request import CniCall
from weave.cni.result import CniResult, ResultInterface, ResultRoute
from weave.model.addresses import IPInterface
from weave.net.model import ContainerLinkState
from weave.netlink.constants import RT_TABLE_MAIN


def find_container_interface(call: CniCall, result: CniResult) -> ResultInterface | None:
    """Find the container's interface in the result of a CNI plugin chain."""
    for interface in result.interfaces:
        if interface.name == call.interface and interface.sandbox:
            return interface
    return None


def describe_interface_drift(
    call: CniCall, result: CniResult, actual: ContainerLinkState | None, *, segment_mtu: int
) -> list[str]:
    """Return a message for each difference between the container's interface and the result of CNI ADD.

    A changed MTU is not reported if it equals the current overlay MTU.
    """
    expected_interface = find_container_interface(call, result)
    if expected_interface is None:
        return [f"prevResult has no interface {call.interface} in a sandbox"]
    if actual is None:
        return [f"interface {call.interface} does not exist, or is not connected to the bridge"]
    messages = []
    if not actual.on_bridge:
        messages.append(f"{actual.host_interface} is not connected to the bridge any more")
    if not actual.is_up:
        messages.append(f"interface {call.interface} is down")
    if expected_interface.mac and expected_interface.mac.lower() != actual.mac:
        messages.append(f"interface {call.interface} has MAC {actual.mac} instead of {expected_interface.mac}")
    if expected_interface.mtu and actual.mtu not in (expected_interface.mtu, segment_mtu):
        messages.append(f"interface {call.interface} has MTU {actual.mtu} instead of {expected_interface.mtu}")
    index = result.interfaces.index(expected_interface)
    expected = [address.cidr for address in result.addresses if address.interface_index in (None, index)]
    messages += [
        f"interface {call.interface} lacks address {address}" for address in expected if address not in actual.addresses
    ]
    present = {(route.destination, route.gateway) for route in actual.routes}
    messages += [
        f"interface {call.interface} lacks the route to {route.destination}"
        for route in _expected_weave_routes(result, expected)
        if (route.destination, route.gateway) not in present
    ]
    return messages


def _expected_weave_routes(result: CniResult, addresses: Collection[IPInterface]) -> list[ResultRoute]:
    """Return the routes in a CNI result that CHECK expects on weave's interface.

    Only routes in the main table that have a gateway are checked. If the container has several interfaces, the gateway
    must also be in a subnet of weave's interface.
    """
    routes = [route for route in result.routes if route.options.get("table", RT_TABLE_MAIN) == RT_TABLE_MAIN]
    if sum(bool(interface.sandbox) for interface in result.interfaces) <= 1:
        return [route for route in routes if route.gateway is not None]
    return [
        route
        for route in routes
        if route.gateway is not None and any(route.gateway in address.network for address in addresses)
    ]

"""The bridge ports and addresses of the flow cache's tests."""

from ipaddress import ip_address, ip_interface

from weave.net.bridge.ports import BridgeForwardingView
from weave.net.containers.registry import VethRecord
from weave.net.model import SLEEVE, Attachment

VXLAN, VXLAN6, WEB, DB = 4, 5, 11, 12
FAR, FAR6, BEHIND_SLEEVE, UNKNOWN = 21, 22, 23, 99
VTEP = ip_address("192.0.2.2").packed


def mac(number: int) -> bytes:
    return bytes([2, 0, 0, 0, 0, number])


def address(number: int) -> bytes:
    return bytes([10, 32, 0, number])


PORTS = BridgeForwardingView(
    {
        port: VethRecord.from_attachment(
            port,
            Attachment("c", "eth0", mac(port).hex(":"), (ip_interface(f"10.32.0.{port}/12"),), 1450, f"vethwe{port}"),
        )
        for port in (WEB, DB)
    },
    {4: VXLAN, 6: VXLAN6},
    {mac(FAR): VTEP, mac(FAR6): ip_address("fd00::2").packed, mac(BEHIND_SLEEVE): SLEEVE},
    {address(number): mac(number) for number in (FAR, FAR6, BEHIND_SLEEVE)},
)

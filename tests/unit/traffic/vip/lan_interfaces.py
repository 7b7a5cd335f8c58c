"""Build the interfaces of a host on a LAN."""

from ipaddress import ip_interface

from weave.netlink.policy_routing import Rule
from weave.netlink.replies import Address, KernelRoute, NetworkDevice
from weave.traffic.vip.core.eligibility import LanSnapshot

NAMES = ("weave", "eth0", "wlan0", "kube-ipvs0", "down0", "veth0")


def lan(*addresses: str, routes: tuple[KernelRoute, ...] = (), rules: tuple[Rule, ...] = ()) -> LanSnapshot:
    """Return a host with these addresses, each written as `DEVICE ADDRESS/LENGTH`."""
    devices = [
        NetworkDevice(
            index,
            name,
            "",
            True,
            False,
            1500,
            f"02:00:00:00:00:0{index}",
            int(name == "veth0"),
            0,
            None,
            "",
            None,
            {},
            b"",
            has_carrier=name != "down0",
        )
        for index, name in enumerate(NAMES, 1)
    ]
    return LanSnapshot(
        devices,
        [
            Address(NAMES.index(name) + 1, ip_interface(text), 0, is_vip=bool(expiring))
            for name, text, *expiring in map(str.split, addresses)
        ],
        "weave",
        routes,
        rules,
    )

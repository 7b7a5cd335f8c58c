"""Write the kernel settings of the network namespace that the calling thread is in.

`/proc/sys/net` shows to each thread the settings of its own namespace.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path

_NET = Path("/proc/sys/net")
_NF_CALL = {4: _NET / "bridge/bridge-nf-call-iptables", 6: _NET / "bridge/bridge-nf-call-ip6tables"}


@cache
def kernel_supports_ipv6() -> bool:
    """Return whether this kernel supports IPv6."""
    return (_NET / "ipv6").is_dir()


def enabled_ip_versions() -> tuple[int, ...]:
    """Return the IP versions that the kernel supports."""
    return (4, 6) if kernel_supports_ipv6() else (4,)


def supports_ipv6(interface: str) -> bool:
    """Return whether an interface can have IPv6: the kernel disables it if the MTU is below 1280."""
    return (_NET / "ipv6/conf" / interface).is_dir()


def is_ipv6_enabled(interface: str) -> bool:
    """Return whether IPv6 is enabled on an interface."""
    return supports_ipv6(interface) and (_NET / "ipv6/conf" / interface / "disable_ipv6").read_text().strip() == "0"


def configure_container_interface(interface: str, *, ipv6: bool) -> None:
    """Disable SLAAC and duplicate address detection on a container's interface. Raises `OSError`.

    The interface's sysctl directory is opened only once, because each lookup below `/proc/sys/net` walks the entries of
    all namespaces.
    """
    try:
        directory = os.open(f"{_NET}/ipv6/conf/{interface}", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    except FileNotFoundError:  # the MTU is too small for IPv6, or the kernel has none
        return
    try:
        for name in ("accept_ra", "accept_dad", *(["disable_ipv6"] if ipv6 else [])):
            _write(name, 0, directory)
    finally:
        os.close(directory)


def configure_address_sysctls(interface: str, *, ipv6: bool) -> bool:
    """Set the address-related sysctls of an interface; return whether IPv6 is enabled. Raises `OSError`.

    The interface ignores router advertisements, and promotes secondary addresses when the primary address is removed.
    `ipv6` enables IPv6 even if the host's settings disable it for new interfaces.
    """
    _write(f"ipv4/conf/{interface}/promote_secondaries", 1)
    if not supports_ipv6(interface):
        return False
    _write(f"ipv6/conf/{interface}/accept_ra", 0)
    if ipv6:
        _write(f"ipv6/conf/{interface}/disable_ipv6", 0)
    return is_ipv6_enabled(interface)


def enable_ipv4_forwarding() -> bool:
    """Enable IPv4 forwarding; return False if it was enabled already. Raises `OSError`."""
    if (_NET / "ipv4/ip_forward").read_text().strip() == "1":
        return False
    _write("ipv4/ip_forward", 1)
    return True


def enable_ipv6_forwarding() -> None:
    """Enable IPv6 forwarding, after which the interfaces ignore router advertisements. Raises `OSError`."""
    _write("ipv6/conf/all/forwarding", 1)


def disable_ipv6_forwarding() -> None:
    """Disable IPv6 forwarding. Raises `OSError`."""
    _write("ipv6/conf/all/forwarding", 0)


def list_interfaces_accepting_ra() -> frozenset[str]:
    """Return the interfaces that accept router advertisements until they forward. `default` stands for new ones."""
    names = set()
    for directory in (_NET / "ipv6/conf").glob("*"):
        with suppress(OSError):  # the interface has been deleted
            if [(directory / name).read_text().strip() for name in ("accept_ra", "forwarding")] == ["1", "0"]:
                names.add(directory.name)
    return frozenset(names - {"all", "lo"})


def set_accept_ra(interfaces: Iterable[str], *, while_forwarding: bool) -> None:
    """Set whether the interfaces that accept router advertisements do so while they forward. Raises `OSError`."""
    for interface in interfaces:
        name = f"ipv6/conf/{interface}/accept_ra"
        with suppress(FileNotFoundError):  # the interface has been deleted
            if (_NET / name).read_text().strip() != "0":
                _write(name, 2 if while_forwarding else 1)


def disable_ipv4_forwarding() -> None:
    """Disable IPv4 forwarding. Raises `OSError`."""
    _write("ipv4/ip_forward", 0)


def set_route_localnet(interface: str, *, enabled: bool) -> None:
    """Allow or forbid packets with addresses in 127.0.0.0/8 on an interface. Raises `OSError`."""
    _write(f"ipv4/conf/{interface}/route_localnet", int(enabled))


def is_forwarding(version: int) -> bool:
    """Return whether the host forwards packets of an address family."""
    name = "ipv4/ip_forward" if version == 4 else "ipv6/conf/all/forwarding"
    try:
        return (_NET / name).read_text().strip() != "0"
    except OSError:
        return False


def answers_arp_for_other_interfaces(interface: str) -> bool:
    """Return whether an interface answers ARP for the addresses of the host's other interfaces (`arp_ignore=0`)."""
    try:
        return all((_NET / "ipv4/conf" / name / "arp_ignore").read_text().strip() == "0" for name in ("all", interface))
    except OSError:
        return False


def is_bridge_netfilter_enabled(version: int = 4) -> bool | None:
    """Return whether bridged frames traverse the host's IP firewall; None if the kernel lacks `br_netfilter`."""
    try:
        return _NF_CALL[version].read_text().strip() != "0"
    except OSError:
        return None


def _write(name: str, value: int, directory: int | None = None) -> None:
    """Write a sysctl below `/proc/sys/net`. Ignore a read-only /proc if the sysctl already has the value."""
    path = f"{_NET}/{name}" if directory is None else name
    encoded = str(value).encode()
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC, dir_fd=directory)
    except OSError:
        with open(os.open(path, os.O_RDONLY | os.O_CLOEXEC, dir_fd=directory), "rb") as file:
            if file.read().strip() == encoded:
                return
        raise
    try:
        os.write(descriptor, encoded)
    finally:
        os.close(descriptor)

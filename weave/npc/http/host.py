"""Check that this host can run the HTTP proxy, list the host's network interfaces, and check a process's privileges."""

import re
import shutil
import socket
from pathlib import Path

import trio

from weave.errors import EnvironmentFailure
from weave.netlink import messages
from weave.netlink.connection import Netlink
from weave.netlink.replies import NetworkDevice, read_link
from weave.nft import header_rewrites
from weave.nft.hooks import HTTP_PROXY
from weave.nft.runner import passes_dry_run, version
from weave.npc.http.config import HAPROXY_FAULTS, MIN_VERSION, TRANSPARENT_VERSION
from weave.npc.ruleset.model import ProxyRedirects
from weave.npc.ruleset.steering import proxy_redirect_commands
from weave.system.commands import run_program

EXECUTABLES = {
    "haproxy": "haproxy",
    "ip": "iproute2",
    "nsenter": "util-linux",
    "unshare": "util-linux",
    "setpriv": "util-linux",
}
MIN_NFT_VERSION = (1, 0, 1)
"""The first nft with the egress hook of the netdev family."""
CAP_SYS_ADMIN = 1 << 21


async def require_proxy_executables() -> None:
    """Raise `EnvironmentFailure` if a program that the proxy needs is missing or too old."""
    for executable, package in EXECUTABLES.items():
        if shutil.which(executable) is None:
            raise EnvironmentFailure(
                f"{executable} is not installed, so ports with HTTP rules stay closed; "
                f"install it (Debian: apt install {package})"
            )
    haproxy = await run_program(["haproxy", "-v"], b"", None, "install haproxy")
    require_version("haproxy", haproxy.stdout.decode(errors="replace"), MIN_VERSION)
    require_version("nft", await version(), MIN_NFT_VERSION)


def require_version(program: str, output: str, minimum: tuple[int, ...]) -> None:
    """Raise `EnvironmentFailure` if the version in a program's output is below the minimum."""
    installed = parse_version(output)
    if installed and installed < minimum:
        raise EnvironmentFailure(
            f"{program} {_format_version(installed)} is too old, so ports with HTTP rules stay closed; install "
            f"{program} {_format_version(minimum)} or newer"
        )


def describe_haproxy_known_bugs(output: str) -> list[str]:
    """Return a sentence for each fault of the haproxy whose version is in `output`, with the version to install."""
    installed = parse_version(output)
    return [
        f"with haproxy {_format_version(installed)}, {fault}; haproxy {_format_version(TRANSPARENT_VERSION)} fixes this"
        for fixed_in, fault in HAPROXY_FAULTS.items()
        if installed and installed < fixed_in
    ]


def parse_version(output: str) -> tuple[int, ...]:
    """Return the first version number in a program's output; empty if there is none."""
    match = re.search(r"[0-9]+(\.[0-9]+)+", output)
    return () if match is None else tuple(map(int, match[0].split(".")))


def _format_version(numbers: tuple[int, ...]) -> str:
    return ".".join(map(str, numbers))


async def require_redirect_support(bridge: str) -> None:
    """Raise `EnvironmentFailure` if the kernel would reject the rules that redirect to the HTTP proxy."""
    mac = "02:00:00:00:00:00"
    rules = "".join(
        f"{line}\n" for line in proxy_redirect_commands(None, ProxyRedirects(mac, {"lo": 1}, gateway_mac=mac))
    )
    if not await passes_dry_run(rules.replace(f'"{HTTP_PROXY}"', f'"{bridge}"')):  # the proxy's port does not exist yet
        advice = "use Linux 5.16 or newer with the modules nft_fwd_netdev and nft_dup_netdev"
        raise EnvironmentFailure(
            "this kernel cannot redirect connections to the HTTP proxy; "
            + (advice if header_rewrites.can_rewrite_headers() else header_rewrites.ADVICE)
        )


def has_cap_sys_admin(pid: int) -> bool:
    """Return whether a process has CAP_SYS_ADMIN."""
    effective = Path(f"/proc/{pid}/status").read_text().partition("\nCapEff:")[2].split()[0]
    return bool(int(effective, 16) & CAP_SYS_ADMIN)


async def read_device(name: str) -> NetworkDevice:
    """Return the device with this name; raise `NetlinkFailure` if there is none."""

    def query() -> NetworkDevice:
        with Netlink() as netlink:
            return read_link(netlink.query(messages.get_link(name), f"look up the device {name}"))

    return await trio.to_thread.run_sync(query)


async def list_devices(bridge: NetworkDevice | None = None) -> list[NetworkDevice]:
    """Return the ports of a bridge, or by default all devices."""
    request = messages.dump_links(None if bridge is None else bridge.index)

    def dump() -> list[NetworkDevice]:
        with Netlink() as netlink:
            return [read_link(body) for body in netlink.dump(request, "list devices")]

    return await trio.to_thread.run_sync(dump)


async def delete_proxy_bridge_port() -> None:
    """Delete the proxy's bridge port, if it exists. A running proxy then exits."""
    if HTTP_PROXY in (name for _, name in socket.if_nameindex()):
        await run_program(["ip", "link", "delete", HTTP_PROXY], b"", None, "install iproute2")

"""List the kernel options that the router needs, and probe for them. docs/reference/kernel-options.md shows them.

A probe uses the feature in a temporary network namespace, which also loads its module. The kernel's configuration file
is not read: many hosts have none, and a module may be configured but not installed.
"""

import errno
import os
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import trio

from weave.errors import EnvironmentFailure
from weave.net.host.namespace import new_namespace, run_in_netns
from weave.netlink.connection import Netlink
from weave.netlink.messages import create_link
from weave.nft import runner as nft

NAMESPACES = Path("/proc/self/ns")
PROBE_MAC = "02:00:00:00:00:01"
NO_SOURCE_GUARD = "--no-source-guard"


@dataclass(frozen=True, slots=True)
class KernelOption:
    """A kernel build option, and its probe."""

    name: str
    purpose: str
    probe: Callable[[int], bool]
    """Returns whether the kernel has the option. The argument is the descriptor of a network namespace."""
    depends_on: str | None = None
    """The option without which the probe fails anyway."""
    waived_by: str | None = None
    """The router option with which the router starts without this kernel option."""


def _has_link_kind(kind: str, namespace: int) -> bool:
    """Return whether the kernel knows a kind of device. Any error but EOPNOTSUPP comes from the device's driver."""
    with run_in_netns(namespace, Netlink) as netlink:
        errors = netlink.run_collecting_errors([create_link(f"probe-{kind}", kind, PROBE_MAC, {})])
    return all(error.code != errno.EOPNOTSUPP for error in errors)


def ruleset_probe(family: str, chain: str) -> Callable[[int], bool]:
    """Return a probe that passes if the kernel accepts an nftables chain with this body."""
    return partial(trio.run, nft.passes_dry_run, f"table {family} probe {{\nchain probe {{\n{chain}\n}}\n}}\n")


FILTER_HOOK = "type filter hook prerouting priority 0;"
_NAT_HOOK = "type nat hook postrouting priority 100;"
REQUIRED_OPTIONS = (
    KernelOption("CONFIG_BRIDGE", "the bridge", partial(_has_link_kind, "bridge")),
    KernelOption("CONFIG_VETH", "the containers' interfaces", partial(_has_link_kind, "veth")),
    KernelOption("CONFIG_VXLAN", "tunnels between hosts", partial(_has_link_kind, "vxlan")),
    KernelOption("CONFIG_NF_TABLES", "nftables", ruleset_probe("inet", "")),
    KernelOption("CONFIG_NF_TABLES_INET", "the VXLAN filter", ruleset_probe("inet", FILTER_HOOK), "CONFIG_NF_TABLES"),
    KernelOption(
        "CONFIG_NF_TABLES_BRIDGE",
        "nftables for bridges: the source guard, network isolation and policy",
        ruleset_probe("bridge", FILTER_HOOK),
        "CONFIG_NF_TABLES",
        waived_by=NO_SOURCE_GUARD,
    ),
    KernelOption(
        "CONFIG_NFT_CT", "conntrack", ruleset_probe("inet", f"{FILTER_HOOK} notrack"), "CONFIG_NF_TABLES_INET"
    ),
    KernelOption(
        "CONFIG_NFT_NAT",
        "SNAT and DNAT",
        ruleset_probe("inet", f"{_NAT_HOOK} snat ip to 192.0.2.1"),
        "CONFIG_NF_TABLES_INET",
    ),
    KernelOption("CONFIG_NFT_MASQ", "masquerading", ruleset_probe("inet", f"{_NAT_HOOK} masquerade"), "CONFIG_NFT_NAT"),
)


class ProbeUnavailable(EnvironmentFailure):
    """The kernel cannot be probed, because this process lacks a privilege or `nft`."""


def check_kernel_options(router_arguments: Collection[str] = ()) -> None:
    """Raise `EnvironmentFailure` if the kernel lacks options that a router with these arguments needs."""
    if NAMESPACES.is_dir() and not (NAMESPACES / "net").is_symlink():
        raise EnvironmentFailure("this kernel lacks CONFIG_NET_NS (network namespaces); boot a kernel that has it")
    missing = find_missing_options([option for option in REQUIRED_OPTIONS if option.waived_by not in router_arguments])
    if missing:
        raise EnvironmentFailure(_describe_missing(missing))


def find_missing_options(options: Sequence[KernelOption]) -> list[KernelOption]:
    """Probe the options in a temporary network namespace; raise `ProbeUnavailable` if that is impossible."""
    try:
        nft.require_nft("load its rules", elsewhere=True)
        namespace = new_namespace()
    except EnvironmentFailure as exc:
        raise ProbeUnavailable(f"the kernel's options are not checked: {exc}") from exc
    try:
        return _find_missing(options, namespace)
    finally:
        os.close(namespace)


def _find_missing(options: Sequence[KernelOption], namespace: int) -> list[KernelOption]:
    """Return the options whose probe fails, except those that depend on another missing option."""
    missing = []
    unusable = set()
    for option in options:
        if option.depends_on in unusable:
            unusable.add(option.name)
        elif not option.probe(namespace):
            unusable.add(option.name)
            missing.append(option)
    return missing


def _describe_missing(missing: Sequence[KernelOption]) -> str:
    names = ", ".join(f"{option.name} ({option.purpose})" for option in missing)
    message = f"this kernel lacks {names}; install the kernel's modules, or boot another kernel (docs/install.md)"
    waivers = [option.waived_by for option in missing if option.waived_by]
    if len(waivers) == len(missing):
        return f"{message}; with the option {' '.join(waivers)}, the router starts without these features"
    return message

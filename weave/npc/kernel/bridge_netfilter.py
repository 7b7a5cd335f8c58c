"""Make bridged packets traverse the policy tables, which need br_netfilter.

br_netfilter filters a bridge if the host's sysctl or the bridge's own option is on. The controller turns on both. The
option holds when `sysctl --system` resets the sysctl, also while the controller is stopped, and a pod with a read-only
/proc/sys can set it. The sysctl covers a new bridge until the controller has seen that bridge.
"""

import errno
import logging
import socket
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import IFLA_BR_NF_CALL
from weave.netlink.replies import read_link
from weave.system.reconciler import Reconciler
from weave.system.text_files import replace_file

log = logging.getLogger("weave.npc")

SYSCTL_DIRECTORY = Path("/proc/sys/net/bridge")
BRIDGE_SYSCTLS = ("bridge-nf-call-iptables", "bridge-nf-call-ip6tables")
POLL_INTERVAL_S = 5.0
"""The kernel reports no change of a sysctl or of the loaded modules."""


class BridgeNetfilter:
    """Keeps br_netfilter enabled for the bridges of this host's containers."""

    def __init__(self, record: Path) -> None:
        """The file `record` lists the bridges whose options the controller has set, for `restore_bridge_options`."""
        self.reconciler = Reconciler(
            "bridge-netfilter",
            self._reconcile,
            impact="bridged traffic may bypass the policies",
            resync_s=POLL_INTERVAL_S,
            max_backoff_s=POLL_INTERVAL_S,
        )
        self._record = record
        self._bridges = frozenset[str]()
        self._are_sysctls_on = False

    async def require(self, bridges: Iterable[str]) -> None:
        """Set the bridges to filter; raise `EnvironmentFailure` if the kernel does not filter them."""
        previous, self._bridges = self._bridges, frozenset(bridges)
        if self._bridges != previous or not self._are_sysctls_on:  # without the sysctls, a recreated bridge is open
            await self.reconciler.reconcile_now()

    async def _reconcile(self) -> None:
        self._are_sysctls_on = False
        errors = []
        for bridge in sorted(self._bridges):
            try:
                if set_bridge_options(bridge, is_on=True):
                    _record_bridge(self._record, bridge)
            except NetlinkFailure as exc:
                errors.append(str(exc))
        self._are_sysctls_on = enable_bridge_netfilter()
        if errors and not self._are_sysctls_on:
            raise EnvironmentFailure(f"{errors[0]}; set the sysctls {' and '.join(BRIDGE_SYSCTLS)} to 1 on the host")
        await trio.lowlevel.checkpoint()


def enable_bridge_netfilter(root: Path = SYSCTL_DIRECTORY, probe: Callable[[], None] | None = None) -> bool:
    """Load br_netfilter, and return whether its sysctls could be set. Raise `EnvironmentFailure` without the module."""
    if not root.is_dir():
        (probe or _load_br_netfilter)()
    if not root.is_dir():
        raise EnvironmentFailure(
            "br_netfilter is not loaded, so policies cannot filter bridged traffic; run `modprobe br_netfilter` on "
            "the host"
        )
    failed = [name for name in BRIDGE_SYSCTLS if not _enable_sysctl(root / name)]
    return not failed


def set_bridge_options(bridge: str, *, is_on: bool) -> bool:
    """Set `nf_call_iptables` and `nf_call_ip6tables` of a bridge, if it exists; return whether they have changed."""
    options = dict.fromkeys(IFLA_BR_NF_CALL.values(), bytes([is_on]))
    try:
        with Netlink() as netlink:
            link = read_link(netlink.query(messages.get_link(bridge), f"look up {bridge}"))
            if link.kind != "bridge" or options.items() <= link.info_data.items():
                return False
            message = messages.set_link_info_data(link.index, link.kind, options)
            netlink.run([message], f"set nf_call_iptables on {bridge}")
    except NetlinkFailure as exc:
        if exc.code != errno.ENODEV:
            raise
        return False
    return True


def restore_bridge_options(record: Path) -> None:
    """Turn off the options that the controller has set. The sysctls stay on, because other programs may need them."""
    for bridge in _read_record(record):
        set_bridge_options(bridge, is_on=False)


def _record_bridge(record: Path, bridge: str) -> None:
    try:
        existing = {name for _, name in socket.if_nameindex()}
        replace_file(record, (f"{name}\n" for name in sorted({*_read_record(record), bridge} & existing)), 0o600)
    except (OSError, EnvironmentFailure) as exc:
        log.warning("`weave-npc --wipe` will leave nf_call_iptables on", extra=fields(bridge=bridge, reason=exc))


def _read_record(record: Path) -> list[str]:
    try:
        return record.read_text(errors="replace").split()
    except FileNotFoundError:
        return []
    except OSError as exc:
        raise EnvironmentFailure(f"cannot read {record}: {exc.strerror}") from exc


def _enable_sysctl(path: Path) -> bool:
    try:
        if path.read_text().strip() != "1":
            path.write_text("1")
            log.info("enabled netfilter for bridged packets", extra=fields(sysctl=f"net.bridge.{path.name}"))
    except OSError:  # /proc/sys is read-only in a pod
        return False
    return True


def _load_br_netfilter() -> None:
    try:
        subprocess.run(["modprobe", "br_netfilter"], check=False, capture_output=True, timeout=10)
    except OSError, subprocess.TimeoutExpired:
        return  # the caller reports the missing module

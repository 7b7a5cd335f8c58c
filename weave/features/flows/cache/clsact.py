"""Attach the flow cache's programs as filters of a clsact qdisc, on kernels without tcx (before Linux 6.6). Blocking.

A device has room for only one clsact or ingress qdisc, and a qdisc names no owner. So weave adds filters only to a
qdisc that it has just created, and a qdisc is weave's as long as it has weave's filters and no others. If another
program adds a filter, the qdisc becomes that program's.

The filters outlive a killed router, but then do nothing (`weave_leased` in `programs.c`). The next router or
`weave reset` removes them.

While the kernel adds or deletes a qdisc, the device drops the packets that it should send, for one expedited RCU grace
period.
"""

import errno
from collections.abc import Mapping, Sequence

from weave.errors import EnvironmentFailure
from weave.netlink import qdiscs
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.qdiscs import WEAVE_FILTER_HANDLE, ClsactHook, Qdisc

_UNKNOWN_KIND = (errno.ENOENT, errno.EOPNOTSUPP)
_ALREADY_REMOVED = (errno.ENODEV, errno.ENOENT, errno.EINVAL)


class ClsactUnsupported(EnvironmentFailure):
    """The kernel lacks the clsact qdisc or the bpf classifier."""

    def __init__(self, module: str) -> None:
        super().__init__(f"before Linux 6.6, the flow cache needs the module {module}; load it, and restart the router")


def list_foreign_qdiscs(netlink: Netlink) -> list[Qdisc]:
    """Return the qdiscs of all devices, except weave's clsact qdiscs."""
    return [
        qdisc
        for qdisc in _list_qdiscs(netlink)
        if qdisc.kind != "clsact" or _read_filter_handles(netlink, qdisc.ifindex) != {WEAVE_FILTER_HANDLE}
    ]


def attach_filters(netlink: Netlink, device: int, programs: Mapping[ClsactHook, int]) -> None:
    """Add or replace weave's filters, unless the device is gone, or its qdisc belongs to another program."""
    try:
        _add_qdisc(netlink, device)
    except NetlinkFailure as exc:
        if exc.code not in (errno.EEXIST, errno.ENODEV):
            raise
        if WEAVE_FILTER_HANDLE not in _read_filter_handles(netlink, device):
            return
    try:
        netlink.run(
            [qdiscs.replace_weave_filter(device, hook, program) for hook, program in programs.items()],
            "add the flow cache's tc filters",
        )
    except NetlinkFailure as exc:
        _release_qdisc(netlink, device)
        if exc.code in _UNKNOWN_KIND:
            raise ClsactUnsupported("cls_bpf") from exc
        if exc.code != errno.ENODEV:
            raise


def detach_filters(netlink: Netlink, device: int) -> None:
    """Remove weave's filters from a device, and their qdisc unless another program uses it."""
    if WEAVE_FILTER_HANDLE in _read_filter_handles(netlink, device):
        _release_qdisc(netlink, device)


def remove_leftover_filters() -> None:
    """Remove the filters of a killed router from all devices."""
    with Netlink() as netlink:
        for qdisc in _list_qdiscs(netlink):
            if qdisc.kind == "clsact":
                detach_filters(netlink, qdisc.ifindex)


def _add_qdisc(netlink: Netlink, device: int) -> None:
    try:
        netlink.run([qdiscs.add_clsact(device)], "add a clsact qdisc for the flow cache")
    except NetlinkFailure as exc:
        if exc.code in _UNKNOWN_KIND:
            raise ClsactUnsupported("sch_ingress") from exc
        raise


def _release_qdisc(netlink: Netlink, device: int) -> None:
    if _read_filter_handles(netlink, device) <= {WEAVE_FILTER_HANDLE}:
        _delete(netlink, [qdiscs.delete_clsact(device)])
    else:
        _delete(netlink, [qdiscs.delete_weave_filter(device, hook) for hook in ClsactHook])


def _delete(netlink: Netlink, messages: Sequence[Message]) -> None:
    for error in netlink.run_collecting_errors(messages):
        if error.code not in _ALREADY_REMOVED:
            raise NetlinkFailure("remove the flow cache's tc filters", error.code, error.reason)


def _list_qdiscs(netlink: Netlink) -> list[Qdisc]:
    try:
        return [qdiscs.read_qdisc(body) for body in netlink.dump(qdiscs.dump_qdiscs(), "list the qdiscs")]
    except NetlinkFailure as exc:
        if exc.code != errno.EOPNOTSUPP:  # the kernel lacks CONFIG_NET_SCHED
            raise
        return []


def _read_filter_handles(netlink: Netlink, device: int) -> set[int]:
    """Return the handles of a device's ingress and egress filters; empty if the device or its qdisc is gone."""
    return {
        handle
        for hook in ClsactHook
        for body in netlink.dump(qdiscs.dump_filters(device, hook), "list the tc filters")
        if (handle := qdiscs.read_filter_handle(body))
    }

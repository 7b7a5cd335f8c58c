"""The flow cache's clsact filters on one device, without a router."""

import os
import socket
from collections.abc import Callable, Iterator

import pytest

from tests.lab.world import LAB
from weave.features.flows.cache import clsact
from weave.features.flows.cache.controller import reason_unsupported
from weave.lab import kernel
from weave.lab.lab import temporary_lab
from weave.lab.names import namespace
from weave.net.host import namespace as namespaces
from weave.netlink import iproute, qdiscs
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink
from weave.system.linux import bpf

pytestmark = [*LAB, pytest.mark.skipif(bool(reason_unsupported()), reason=reason_unsupported())]
RETURN_NEXT = bytes.fromhex("b7000000ffffffff 9500000000000000")


def tc_in(netns: str, command: str) -> str:
    return kernel.run("tc", "-n", netns, *command.split())


@pytest.fixture
def netns() -> Iterator[str]:
    """Provide a namespace with the device br0, and without a router."""
    with temporary_lab("clsactdev") as lab:
        kernel.add_underlay_switch(name := namespace(lab.name, "h1"))
        yield name


def run_on(netns: str, function: Callable[[], object]) -> object:
    with namespaces.namespace(kernel.NETNS_DIR / netns) as descriptor:
        return namespaces.run_in_netns(descriptor, function)


def attach() -> None:
    program = bpf.load_program("test", bpf.ProgramType.TC, RETURN_NEXT, ())
    try:
        with Netlink() as netlink:
            clsact.attach_filters(netlink, socket.if_nametoindex("br0"), dict.fromkeys(qdiscs.ClsactHook, program))
    finally:
        os.close(program)


def test_the_diagnosis_does_not_suspect_weaves_filters(netns: str) -> None:
    run_on(netns, attach)
    assert "weave-flow-cache" in tc_in(netns, "filter show dev br0 ingress")
    assert run_on(netns, lambda: iproute.list_tc_filters([socket.if_nametoindex("br0")])) == []


@pytest.mark.parametrize("kind", ["clsact", "ingress"])
def test_the_empty_qdisc_of_another_program_is_neither_used_nor_removed(netns: str, kind: str) -> None:
    tc_in(netns, f"qdisc add dev br0 {kind}")
    run_on(netns, attach)
    assert not tc_in(netns, "filter show dev br0 ingress")
    run_on(netns, clsact.remove_leftover_filters)
    assert kind in tc_in(netns, "qdisc show dev br0")


def test_a_kernel_without_the_bpf_classifier_keeps_no_qdisc(netns: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def with_unknown_kind(ifindex: int, hook: qdiscs.ClsactHook, program: int) -> Message:
        message = replace_filter(ifindex, hook, program)
        return message._replace(body=message.body.replace(b"bpf\0", b"xyz\0"))

    replace_filter = qdiscs.replace_weave_filter
    monkeypatch.setattr(qdiscs, "replace_weave_filter", with_unknown_kind)
    with pytest.raises(clsact.ClsactUnsupported, match="cls_bpf"):
        run_on(netns, attach)
    assert "clsact" not in tc_in(netns, "qdisc show")


def test_the_removal_of_leftovers_keeps_the_filter_of_another_program(netns: str) -> None:
    run_on(netns, attach)
    tc_in(netns, "filter add dev br0 ingress u32 match ip dst 192.0.2.1/32 flowid 1:1")
    run_on(netns, clsact.remove_leftover_filters)
    filters = tc_in(netns, "filter show dev br0 ingress")
    assert "u32" in filters
    assert "weave" not in filters

"""Kernel errors are explained in words, with a fix where one exists."""

import errno

from weave.netlink.connection import NetlinkFailure


def test_full_bridge_is_explained() -> None:
    message = str(NetlinkFailure("attach ethwe of container web", errno.EXFULL))
    assert message.startswith("cannot attach ethwe of container web: the bridge has reached the kernel's")
    assert "weave detach" in message


def test_unlisted_error_keeps_the_kernels_reason() -> None:
    assert str(NetlinkFailure("add a route", errno.ELOOP, "too deep")) == (
        "cannot add a route: the kernel rejected the request: Too many levels of symbolic links (too deep)"
    )

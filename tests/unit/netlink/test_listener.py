"""If the kernel does not support the subscription, the error names the failed operation."""

from socket import AF_UNIX, SOCK_DGRAM, socketpair

import pytest

from weave.netlink.codec import HEADER
from weave.netlink.connection import NetlinkFailure
from weave.netlink.listener import listen, receive_notifications

NO_PROTOCOL = 200


def test_a_protocol_that_the_kernel_lacks_is_an_expected_failure() -> None:
    with pytest.raises(NetlinkFailure, match="cannot hear of nothing"):
        listen(NO_PROTOCOL, (), subject="hear of nothing")


def test_queued_notifications_are_received_together() -> None:
    notices = [HEADER.pack(HEADER.size + 4, kind, 0, 0, 0) + b"body" for kind in (16, 17, 18)]
    here, there = socketpair(AF_UNIX, SOCK_DGRAM)
    with here, there:
        here.setblocking(False)
        there.send(notices[0] + notices[1])
        there.send(notices[2])
        taken = receive_notifications(here)
        assert taken is not None
        assert [notice.message_type for notice in taken] == [16, 17, 18]
        assert receive_notifications(here) == []

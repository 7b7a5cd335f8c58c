"""The listening sockets of the control port."""

import socket

import pytest

from weave.mesh.transport.sockets import open_listeners


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="the kernel has no IPv6")
async def test_an_ipv6_port_in_use_is_reported_and_ipv4_still_listens(caplog):
    with socket.create_server(("0.0.0.0", 0)) as reserved:
        port = reserved.getsockname()[1]
        taken = socket.create_server(("::", port), family=socket.AF_INET6)
    with taken:
        [listener] = open_listeners(None, port)
        await listener.aclose()
    assert "cannot connect to this router over IPv6" in caplog.text

"""Which bridges have only the containers of a runtime."""

from types import SimpleNamespace
from typing import Any

import pytest

from weave.net.host.bridges import find_private_runtime_bridges


@pytest.mark.parametrize(
    ("bridge", "ports", "is_private"),
    [
        ("br-0123456789ab", [], True),
        ("podman1", ["veth0", "weave-hrx7"], True),
        ("br-mailcow", ["veth12ab34c"], True),
        ("br-lan", ["veth12ab34c", "eth0"], False),
        ("docker0", ["tap0"], False),
        ("vmbr1", ["veth100i0"], False),
        ('a"b', ["veth0"], False),
    ],
)
def test_a_bridge_with_other_clients_is_not_private(bridge: str, ports: list[str], is_private: bool) -> None:
    links: list[Any] = [SimpleNamespace(index=1, name=bridge, kind="bridge", master=0)]
    links += [SimpleNamespace(index=index, name=name, kind="veth", master=1) for index, name in enumerate(ports, 2)]
    assert find_private_runtime_bridges(links) == ({bridge} if is_private else set())

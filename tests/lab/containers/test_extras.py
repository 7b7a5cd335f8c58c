"""A container gets a second interface in another network, created by the reference plugins.

h1   eth0 ── macvlan ── net1 of left, net1 of right (192.0.2.0/24)
     weave ── ethwe of left
"""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.world import LAB, Box, World
from weave.lab import kernel

pytestmark = [*LAB, pytest.mark.needs("/usr/lib/cni/macvlan")]


@pytest.fixture
def lan(tmp_path: Path) -> Path:
    """Give the configuration of a network that the host is connected to."""
    path = tmp_path / "lan.conf"
    ranges = [[{"subnet": "192.0.2.0/24"}]]
    path.write_text(
        json.dumps(
            {
                "cniVersion": "1.0.0",
                "name": "lan",
                "type": "macvlan",
                "master": "eth0",
                "capabilities": {"ips": True},
                "ipam": {"type": "host-local", "dataDir": str(tmp_path / "held"), "ranges": ranges},
            }
        )
    )
    return path


@pytest.fixture
def boxes(shared: World) -> Iterator[tuple[Box, Box]]:
    with shared.box("h1", "left") as left, shared.box("h1", "right") as right:
        yield left, right


def test_a_container_has_an_interface_in_another_network(shared: World, boxes: tuple[Box, Box], lan: Path) -> None:
    left, right = boxes
    own, _ = shared.attach("h1", left)
    first = shared.weave("h1", "attach", "--plugin", str(lan), left.netns).strip()
    assert shared.weave("h1", "attach", "192.0.2.77", "--plugin", str(lan), right.netns).strip() == "192.0.2.77"
    assert left.addresses("net1") == [f"{first}/24"]
    left.run("ping", "-c1", "-W5", "192.0.2.77")
    assert f" {first}/24 lan@net1\n" in shared.weave("h1", "ps", left.netns)
    assert "exists already" in shared.refused("h1", "attach", "--plugin", str(lan), left.netns)
    assert shared.weave("h1", "detach", "--interface", "net1", left.netns).strip() == first
    assert left.addresses() == [own]
    shared.weave("h1", "detach", right.netns)
    for box in boxes:
        assert "net1" not in kernel.list_interfaces(box.netns)
    assert [path.name for path in (lan.parent / "held" / "lan").glob("192.*")] == []


def test_macvlan_gets_the_requested_mac(shared: World, boxes: tuple[Box, Box], lan: Path) -> None:
    box = boxes[0]
    shared.weave("h1", "attach", "--mac", "02:00:00:00:70:01", "--plugin", str(lan), box.netns)
    assert "02:00:00:00:70:01" in box.run("ip", "link", "show", "net1")
    shared.weave("h1", "detach", "--interface", "net1", box.netns)


def test_a_failed_attach_leaves_no_interface(shared: World, boxes: tuple[Box, Box], lan: Path) -> None:
    """The plugin creates the interface before it reads the invalid IPAM section."""
    lan.write_text(
        json.dumps({"cniVersion": "1.0.0", "type": "bridge", "bridge": "extra0", "ipam": {"type": "host-local"}})
    )
    assert "net1 in network lan" in shared.refused("h1", "attach", "--plugin", str(lan), boxes[0].netns)
    assert "net1" not in kernel.list_interfaces(boxes[0].netns)
    shared.inside("h1", "ip", "link", "delete", "extra0")


def test_default_route_can_point_to_the_other_network(shared: World, boxes: tuple[Box, Box], lan: Path) -> None:
    box = boxes[0]
    shared.weave("h1", "attach", "--default-route", box.netns)
    wanted = {"interface": "net1", "configuration": json.loads(lan.read_text()), "gateways": ["192.0.2.254"]}
    client, query = shared.lab.client("h1"), {"netns": str(box.path)}
    client.request_json("PUT", "extra", box.netns, query=query, body=wanted)
    assert "via 192.0.2.254 dev net1" in box.run("ip", "route", "get", "198.18.0.1")
    shared.weave("h1", "detach", "--interface", "net1", box.netns)
    assert "dev ethwe" in box.run("ip", "route", "get", "198.18.0.1"), "the former default route is back"
    answer = client.request("PUT", "extra", box.netns, query=query, body={**wanted, "gateways": ["203.0.113.1"]})
    assert "in no subnet of net1" in answer.text
    assert "net1" not in kernel.list_interfaces(box.netns)


def test_a_second_interface_on_weave_is_reached_from_the_whole_range(shared: World, boxes: tuple[Box, Box]) -> None:
    """The container answers by its first interface, whose subnet contains the other."""
    left, right = boxes
    shared.attach("h1", left)
    shared.attach("h1", right)
    second = shared.weave("h1", "attach", "net:10.40.0.0/24", "--interface", "eth1", right.netns).strip()
    left.run("ping", "-c1", "-W5", second)

"""One ADD of a runtime makes all interfaces of a pod or none; later requests need nothing but the records."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock

from tests.unit.runtimes.secondary.plugin_host import Host, Plugin
from weave.cni.errors import CniError
from weave.cni.request import CniCall, RawCniRequest, parse_cni_call
from weave.cni.result import CniResult
from weave.runtimes.secondary.pod_plugin import PodCniPlugin
from weave.runtimes.secondary.pods import PodNetworkSelectionStore

NETWORKS = [
    {"interface": name, "configuration": {"cniVersion": "1.0.0", "name": "lan", "type": "wire"}}
    for name in ("net1", "net2")
]


class Node(Host):
    """A host whose pods select networks."""

    def __init__(self, tmp_path: Path) -> None:
        super().__init__(tmp_path)
        self.pods = PodNetworkSelectionStore(self.store)
        self.weave = Plugin()
        self.weave.calls = self.plugin.calls
        self.whole = PodCniPlugin(self.weave, self.extras, self.pods)

    async def select(self, *interfaces: object, **own: object) -> None:
        pod = {"pod": "shop/web", "uid": "1-2", "interfaces": interfaces, "own": own}
        await self.pods.apply_agent_update(
            json.dumps({"changed": [pod], "used": True, "begins": True, "ends": True}).encode()
        )

    def call(self, verb: str, **conf: object) -> CniCall:
        environment = {
            "CNI_COMMAND": verb,
            "CNI_CONTAINERID": "c1",
            "CNI_NETNS": str(self.netns),
            "CNI_IFNAME": "eth0",
            "CNI_PATH": "/opt/cni/bin",
            "CNI_ARGS": "K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web;K8S_POD_UID=1-2",
        }
        configuration = {"cniVersion": "1.1.0", "name": "weave", "type": "weave-net", **conf}
        return parse_cni_call(RawCniRequest(environment, json.dumps(configuration).encode()))


async def test_the_runtime_sees_the_first_interface_and_removes_all(tmp_path: Path, autojump_clock: MockClock) -> None:
    node = Node(tmp_path)
    await node.select(*NETWORKS)
    result = await node.whole.add(node.call("ADD"))
    assert [item.name for item in result.interfaces] == ["eth0"]
    assert {item.pod for item in node.extras.attachments()} == {"shop/web"}
    await node.whole.check(node.call("CHECK"))
    await node.pods.apply_agent_update(b'{"used": false, "begins": true, "ends": true}')
    await node.whole.delete(node.call("DEL"))
    assert node.plugin.calls == [
        "ADD eth0",
        "ADD net1",
        "ADD net2",
        "CHECK eth0",
        "CHECK net1",
        "CHECK net2",
        "DEL net2",
        "DEL net1",
        "DEL eth0",
    ]


async def test_our_interface_goes_too_if_another_fails(tmp_path: Path, autojump_clock: MockClock) -> None:
    node = Node(tmp_path)
    await node.select(*NETWORKS)
    node.plugin.fails = {"ADD net2"}
    with pytest.raises(CniError, match="net2 in network lan"):
        await node.whole.add(node.call("ADD"))
    assert node.plugin.calls == ["ADD eth0", "ADD net1", "ADD net2", "DEL net2", "DEL net1", "DEL eth0"]


async def test_another_default_network_replaces_weave(tmp_path: Path, autojump_clock: MockClock) -> None:
    node = Node(tmp_path)
    await node.select({**NETWORKS[0], "interface": "eth0"}, NETWORKS[1])
    result = await node.whole.add(node.call("ADD"))
    assert [item.name for item in result.interfaces] == ["eth0"]
    await node.whole.check(node.call("CHECK"))
    assert node.plugin.calls == ["ADD eth0", "ADD net2", "CHECK eth0", "CHECK net2"]


async def test_annotations_configure_the_weave_interface_unless_the_runtime_overrides_them(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    node = Node(tmp_path)
    seen: list[CniCall] = []

    async def add(call: CniCall) -> CniResult:
        seen.append(call)
        return CniResult()

    node.weave.add = add  # type: ignore[method-assign]
    await node.select(
        ipam={"subnet": "10.40.0.0/24"},
        runtimeConfig={"ips": ["10.40.0.9"], "mac": "x"},
        args={"cni": {"labels": [{"key": "a", "value": "1"}, {"key": "b", "value": "2"}]}},
    )
    requested = {
        "runtimeConfig": {"mac": "02:42:ac:11:00:02"},
        "ipam": {"gateway": "10.40.0.1"},
        "args": {"cni": {"labels": [{"key": "b", "value": "3"}]}},
    }
    await node.whole.add(node.call("ADD", **requested))
    await node.whole.add(replace(node.call("ADD"), interface="net1"))
    assert not seen[1].conf.ipam.subnets, "a secondary interface that Multus requests keeps its own configuration"
    conf = seen[0].conf
    assert [str(subnet) for subnet in conf.ipam.subnets] == ["10.40.0.0/24"]
    assert [str(gateway) for gateway in conf.ipam.gateways] == ["10.40.0.1"]
    assert ([str(desired.address) for desired in conf.addresses], conf.mac) == (["10.40.0.9"], "02:42:ac:11:00:02")
    assert conf.labels == {"a": "1", "b": "3"}


async def test_collecting_keeps_what_belongs_to_a_valid_attachment(tmp_path: Path, autojump_clock: MockClock) -> None:
    node = Node(tmp_path)
    kept: list[CniCall] = []

    async def garbage_collect(call: CniCall) -> None:
        kept.append(call)

    node.weave.garbage_collect = garbage_collect  # type: ignore[method-assign]
    await node.select(*NETWORKS)
    await node.whole.add(node.call("ADD"))
    valid = {"cni.dev/valid-attachments": [{"containerID": "c1", "ifname": "eth0"}]}
    await node.whole.garbage_collect(node.call("GC", **valid))
    assert kept[0].conf.valid_attachments == {("c1", "eth0"), ("c1", "net1"), ("c1", "net2")}
    other = node.call("GC", **{"cni.dev/valid-attachments": []})
    await node.whole.garbage_collect(replace(other, conf=replace(other.conf, name="another")))
    assert len(node.extras.records()) == 2
    await node.whole.garbage_collect(other)
    assert node.extras.records() == []

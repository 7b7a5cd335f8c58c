"""Pods select further networks by the annotations that were made for Multus; mistakes are events of the pod."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.kubernetes.cluster import Cluster
from tests.kubernetes.conftest import node_is_ready
from tests.kubernetes.flavour import PLAIN, flavoured
from tests.kubernetes.workload import pod
from tests.testbed.kubernetes.bare_cluster import wait_for

pytestmark = flavoured(PLAIN)
NODE = "n1"
READY_S, TOLD_S, GONE_S = 60.0, 60.0, 60.0
ANNOTATION, STATUS = "k8s.v1.cni.cncf.io/networks", "k8s.v1.cni.cncf.io/network-status"
HELD = "/var/lib/cni/networks"
"""Where host-local keeps the addresses that it gave."""
OWN_DATA_DIR = "/run/own-leases"
"""A directory of the node that weave's pod does not mount."""


def macvlan(number: int, **ipam_options: str) -> dict[str, object]:
    """Return a plugin that gives addresses of 192.0.NUMBER.0/24."""
    ipam = {"type": "host-local", "ranges": [[{"subnet": f"192.0.{number}.0/24"}]], **ipam_options}
    return {"type": "macvlan", "master": "eth0", "capabilities": {"ips": True, "mac": True}, "ipam": ipam}


DEFINITIONS: dict[str, dict[str, object]] = {
    "lan": macvlan(2),
    "listed": {"plugins": [macvlan(4), {"type": "tuning", "mtu": 1400}]},
    "own": macvlan(6, dataDir=OWN_DATA_DIR),
    "second": {"type": "weave-net", "ipam": {"subnet": "10.40.0.0/24"}},
    "unknown": {"type": "frobnicate"},
    "rubbish": {"type": "babble"},
    "hanging": {"type": "hang"},
}


def definition(name: str) -> str:
    """Return the manifest of a network."""
    configuration = json.dumps({"cniVersion": "1.0.0", "name": name, **DEFINITIONS[name]})
    return (
        f"apiVersion: k8s.cni.cncf.io/v1\nkind: NetworkAttachmentDefinition\nmetadata: {{name: {name}}}\n"
        f"spec: {{config: {json.dumps(configuration)}}}\n---\n"
    )


def selecting(name: str, annotations: dict[str, str]) -> str:
    """Return a pod with these annotations."""
    made = pod(name, NODE, ("/pause",), labels="{app: networks}").replace("Policy: Never", "Policy: Always")
    return made.replace(f"{{name: {name},", f"{{name: {name}, annotations: {json.dumps(annotations)},")


GOOD = {
    "words": "lan, default/lan@cam0",
    "json": json.dumps(
        [
            {
                "name": "lan",
                "interface": "lan0",
                "ips": ["192.0.2.77"],
                "mac": "02:42:ac:11:00:07",
                "default-route": ["192.0.2.1"],
            }
        ]
    ),
    "list": "listed",
    "ours": "second",
    "leased": "own",
}
BAD = {
    "missing": ("nothere", "there is no NetworkAttachmentDefinition nothere"),
    "twice": ("lan@a,lan@a", "duplicate interface name a"),
    "long": ("lan@an-interface-name", "1 to 15 characters"),
    "broken": ('[{"name": "lan"', "not valid JSON"),
    "babbling": ("rubbish", "babble printed something other than a JSON object"),
    "waiting": ("hanging", "the plugin hang timed out after"),
    "plugin": ("lan,unknown", "the plugin frobnicate is not in /opt/cni/bin"),
}


@pytest.fixture(scope="module")
def networks(cluster: Cluster) -> Iterator[Cluster]:
    """Have definitions and pods, created at once."""
    wait_for(lambda: cluster.objects("nodes"), lambda nodes: all(map(node_is_ready, nodes)), "a node is away", READY_S)
    wait_for(
        lambda: cluster.objects("crd"),
        lambda kinds: any("network-attachment" in kind["metadata"]["name"] for kind in kinds),
        "the kind is missing",
        READY_S,
    )
    cluster.install_reference_plugins("macvlan", "host-local", "tuning")
    for plugin, command in ("babble", "echo rubbish"), ("hang", "exec sleep 600"):
        program = f"/opt/cni/bin/{plugin}"
        cluster.on(NODE, "sh", "-c", f"echo '#!/bin/sh\n{command}' >{program}; chmod +x {program}")
    selected = {**GOOD, **{name: annotation for name, (annotation, _) in BAD.items()}}
    annotations = {name: {ANNOTATION: annotation} for name, annotation in selected.items()}
    annotations["placed"] = {"weave.network/subnet": "10.41.0.0/24", "weave.network/addresses": "10.41.0.9"}
    annotations["elsewhere"] = {"v1.multus-cni.io/default-network": "default/listed"}
    cluster.apply(
        "".join([*map(definition, DEFINITIONS), *map(selecting, annotations, annotations.values(), strict=True)])
    )
    yield cluster
    cluster.kubectl("delete", "pods", "-l", "app=networks", "--wait=false")
    cluster.kubectl("delete", "net-attach-def", "--all")


def started(cluster: Cluster, name: str) -> dict[str, Any]:
    """Wait until a pod runs and says which networks it has; return them by interface."""

    def has_networks(pods: list[dict[str, Any]]) -> bool:
        return STATUS in pods[0]["metadata"]["annotations"] and pods[0]["status"]["phase"] == "Running"

    [found] = wait_for(lambda: cluster.objects("pod", name), has_networks, f"pod {name} lacks its networks", READY_S)
    return {row["interface"]: row for row in json.loads(found["metadata"]["annotations"][STATUS])}


def test_1_each_annotation_format_creates_interfaces(networks: Cluster) -> None:
    words = started(networks, "words")
    assert [(name, row["name"]) for name, row in words.items()] == [
        ("eth0", "weave"),
        ("net1", "default/lan"),
        ("cam0", "default/lan"),
    ]
    assert words["eth0"]["default"] is True
    chosen = started(networks, "json")["lan0"]
    assert (chosen["ips"], chosen["mac"]) == (["192.0.2.77"], "02:42:ac:11:00:07")
    assert "via 192.0.2.1 dev lan0" in networks.inside("json", "ip", "route", "get", "198.18.0.1")
    assert "mtu 1400" in networks.inside("list", "ip", "link", "show", started(networks, "list")["net1"]["interface"])
    networks.inside("words", "ping", "-c1", "-W5", "192.0.2.77")


def test_1_plugins_store_their_state_on_the_node(networks: Cluster) -> None:
    [address] = started(networks, "leased")["net1"]["ips"]
    assert address in networks.on(NODE, "ls", f"{OWN_DATA_DIR}/own").split()


def test_2_a_second_weave_interface_is_in_another_subnet(networks: Cluster) -> None:
    [address] = started(networks, "ours")["net1"]["ips"]
    assert address.startswith("10.40.0.")
    networks.inside("words", "ping", "-c1", "-W5", address)


def test_3_a_pod_chooses_its_subnet_and_address_on_weave(networks: Cluster) -> None:
    wait_for(
        lambda: networks.objects("pod", "placed"),
        lambda pods: pods[0]["status"].get("podIP") == "10.41.0.9",
        "the pod does not get its address",
        READY_S,
    )


def test_3_a_pod_may_replace_weave_with_another_default_network(networks: Cluster) -> None:
    main = started(networks, "elsewhere")["eth0"]
    assert (main["name"], main["default"]) == ("default/listed", True)
    [found] = networks.objects("pod", "elsewhere")
    assert [found["status"]["podIP"]] == main["ips"]


def test_4_a_configuration_error_becomes_a_pod_event(networks: Cluster) -> None:
    for name, (_, word) in BAD.items():
        wait_for(
            lambda name=name: networks.objects("events", "--field-selector", f"involvedObject.name={name}"),
            lambda events, word=word: any(word in event["message"] for event in events),
            f"nobody says of pod {name}: {word}",
            2 * TOLD_S,
        )


def test_5_a_pod_starts_again_without_the_api_server(networks: Cluster) -> None:
    def sandbox() -> str:
        return networks.on(NODE, "head", "-n1", f"{HELD}/lan/192.0.2.77").strip()

    before = sandbox()
    networks.pause("kube-apiserver")
    try:
        networks.on(NODE, "ctr", "-n", "k8s.io", "tasks", "kill", "-s", "KILL", before)
        wait_for(sandbox, lambda now: now not in ("", before), "the pod does not get its network again", READY_S)
    finally:
        networks.pause("kube-apiserver", paused=False)
    wait_for(lambda: networks.objects("nodes"), bool, "the API server does not come back", READY_S)


def test_6_pods_terminate_after_their_network_definition_is_deleted(networks: Cluster) -> None:
    assert "192.0.2.77\n" in networks.on(NODE, "ls", f"{HELD}/lan")
    networks.kubectl("delete", "net-attach-def", "--all")
    networks.kubectl("delete", "pods", "-l", "app=networks", "--wait=false")
    wait_for(lambda: networks.objects("pods", "-l", "app=networks"), lambda pods: not pods, "pods do not end", GONE_S)
    for name in ("lan", "listed"):
        wait_for(
            lambda name=name: networks.on(NODE, "ls", f"{HELD}/{name}"),
            lambda held: "192." not in held,
            f"addresses of the network {name} are still held",
            GONE_S,
        )

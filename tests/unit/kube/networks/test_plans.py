"""The annotations of a pod and the definitions of a cluster give the interfaces of the pod, or say what is wrong."""

import json

import pytest

from weave.cni.extra import read_secondary_interface
from weave.cni.reading import JsonFields
from weave.cni.selections import DEFAULT_NETWORK, NETWORKS
from weave.kube.networks.controller import STATUS, network_status, network_status_patch, pods_with_stale_status
from weave.kube.networks.plans import NetworkDefinitions, desired_pod_interfaces_json

MACVLAN = {"cniVersion": "1.0.0", "type": "macvlan", "master": "eth0"}
LISTED = {"cniVersion": "1.0.0", "name": "san", "plugins": [MACVLAN, {"type": "tuning"}]}


def definition(configuration):
    return {"spec": {"config": configuration if isinstance(configuration, str) else json.dumps(configuration)}}


OBJECTS = {
    "shop/cameras": definition(MACVLAN),
    "shop/storage": definition(LISTED),
    "shop/filed": {"spec": {}},
    "shop/lost": {},
    "shop/broken": definition('{"type": '),
    "shop/typeless": definition({"master": "eth0"}),
    "infra/backup": definition(MACVLAN),
    "kube-system/flat": definition(MACVLAN),
}

NAMESPACES = {"shop": {"metadata": {}}}


def pod(networks=None, default=None, **more):
    annotations = {NETWORKS: networks, DEFAULT_NETWORK: default}
    return {
        "metadata": {
            "namespace": "shop",
            "name": "web",
            "uid": "1-2",
            "annotations": {**{key: value for key, value in annotations.items() if value is not None}, **more},
        }
    }


def document(*args, shared=(), **more):
    files = {"filed": JsonFields({"name": "filed", "type": "ptp"})}
    return desired_pod_interfaces_json(pod(*args, **more), NetworkDefinitions(OBJECTS, shared, NAMESPACES, files.get))


def interfaces(*args, **more):
    found = document(*args, **more)
    assert "problem" not in found, found
    return [read_secondary_interface(JsonFields(item)) for item in found.get("interfaces", ())]


def test_a_pod_without_the_annotation_is_just_known():
    assert document() == {"pod": "shop/web", "uid": "1-2"}
    assert document("  ") == {"pod": "shop/web", "uid": "1-2"}
    static = document(**{"kubernetes.io/config.hash": "abc"})
    assert static["uid"] == "abc", "the kubelet knows a static pod by this"


@pytest.mark.parametrize(
    ("annotation", "expected"),
    [
        ("cameras", [("net1", "shop/cameras")]),
        (
            " cameras , storage@san0,cameras",
            [("net1", "shop/cameras"), ("san0", "shop/storage"), ("net3", "shop/cameras")],
        ),
        ("shop/cameras@cam0", [("cam0", "shop/cameras")]),
        (
            '[{"name": "cameras"}, {"name": "storage", "namespace": "shop", "interface": "san0"}]',
            [("net1", "shop/cameras"), ("san0", "shop/storage")],
        ),
        ("filed", [("net1", "shop/filed")]),
        ("[]", []),
    ],
)
def test_each_notation_selects_networks(annotation, expected):
    assert [(item.interface, item.network) for item in interfaces(annotation)] == expected


def test_json_passes_requested_values_to_the_plugins():
    wish = {
        "name": "cameras",
        "ips": ["192.0.2.5/24"],
        "mac": "02:42:ac:11:00:02",
        "default-route": ["192.0.2.1"],
        "cni-args": {"vlan": 7},
        "bandwidth": {"ingressRate": 1, "ingressBurst": 2},
        "portMappings": [{"hostPort": 80, "containerPort": 8080}],
        "infiniband-guid": "c2:11:22:33:44:55:66:77",
    }
    [extra] = interfaces(json.dumps([wish]))
    assert extra.capability_args == {
        "ips": wish["ips"],
        "mac": wish["mac"],
        "bandwidth": wish["bandwidth"],
        "portMappings": wish["portMappings"],
        "infinibandGUID": wish["infiniband-guid"],
    }
    assert (extra.args, [str(gateway) for gateway in extra.gateways]) == ({"vlan": 7}, ["192.0.2.1"])


def test_a_definition_may_have_a_list_of_plugins_or_a_file():
    [storage, filed] = interfaces("storage,filed")
    assert [plugin["type"] for plugin in storage.plugin_chain.plugins] == ["macvlan", "tuning"]
    assert (storage.plugin_chain.name, filed.plugin_chain.plugins[0]["type"]) == ("san", "ptp")


def test_networks_of_other_namespaces_must_be_shared():
    assert "may not use the network infra/backup" in document("infra/backup")["problem"]
    for shared in (["infra"], ["*"]):
        assert [item.network for item in interfaces("infra/backup", shared=shared)] == ["infra/backup"]


def test_default_network_replaces_the_weave_interface():
    main, other = interfaces("cameras", "flat")
    assert [(main.interface, main.network), (other.interface, other.network)] == [
        ("eth0", "kube-system/flat"),
        ("net1", "shop/cameras"),
    ]
    assert "one default network" in document(None, "flat,flat")["problem"]


@pytest.mark.parametrize(
    ("annotation", "word"),
    [
        ("nothere", "no NetworkAttachmentDefinition nothere in the namespace shop"),
        ("cameras@net2,storage", "interface name net2"),
        ("cameras@a,storage@a", "interface name a"),
        ("cameras@eth0", "interface name eth0"),
        ("cameras@much-too-long-name", "1 to 15 characters"),
        ("cameras@", "1 to 15 characters"),
        ("a/b/c", "is not a network"),
        ("Cameras", "is not a network"),
        ('[{"name": "cameras"', "not valid JSON"),
        ('{"name": "cameras"}', "should be a list"),
        ('[{"interface": "net1"}]', "name is missing"),
        ('["cameras"]', "should be an object"),
        ('[{"name": "cameras", "interface": "much-too-long-name"}]', "1 to 15 characters"),
        ('[{"name": "cameras", "ips": "192.0.2.5"}]', "ips should be a list"),
        ('[{"name": "cameras", "ips": ["192.0.2.555"]}]', "192.0.2.555"),
        ('[{"name": "cameras", "mac": "here"}]', "not a MAC"),
        ('[{"name": "cameras", "default-route": ["x"]}]', "gateway"),
        (",".join(["cameras"] * 33), "the limit is 32"),
        ("broken", "shop/broken is invalid"),
        ("typeless", "type is missing"),
        ("lost", "no configuration"),
    ],
)
def test_a_mistake_is_named(annotation, word):
    problem = document(annotation)["problem"]
    assert problem.startswith(f"cannot apply the annotation {NETWORKS} of pod shop/web: ")
    assert word in problem


def test_status_lists_the_interface_on_weave_first():
    labels = {"io.kubernetes.pod.namespace": "shop", "io.kubernetes.pod.name": "web"}
    attachments = [
        {"interface": name, "addresses": ["10.32.0.5/12"], "mac": "02:00:00:00:00:01", "labels": labels}
        for name in ("cam0", "eth0")
    ] + [{"interface": "ethwe", "addresses": [], "labels": {}}]
    extras = [
        {"pod": "shop/web", "interface": "cam0", "network": "shop/cameras", "addresses": ["192.0.2.5/24"]},
        {"pod": "", "interface": "net1", "network": "lan", "addresses": []},
    ]
    assert not network_status(attachments, extras, {"shop/web": {"interfaces": [{"interface": "net2"}]}}), "ADD goes on"
    found = network_status(attachments, extras, {"shop/web": {"interfaces": [{"interface": "cam0"}]}})
    assert {key: json.loads(value) for key, value in found.items()} == {
        "shop/web": [
            {
                "name": "weave",
                "interface": "eth0",
                "ips": ["10.32.0.5"],
                "mac": "02:00:00:00:00:01",
                "default": True,
                "dns": {},
            },
            {"name": "shop/cameras", "interface": "cam0", "ips": ["192.0.2.5"], "dns": {}},
        ]
    }
    assert pods_with_stale_status({"shop/web": pod("cameras"), "shop/db": pod("cameras")}, found) == ["shop/web"]
    reported = pod("cameras", **network_status_patch(found["shop/web"])["metadata"]["annotations"])
    assert STATUS in reported["metadata"]["annotations"]
    assert pods_with_stale_status({"shop/web": reported}, found) == []

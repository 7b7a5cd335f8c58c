"""CNI configurations and pods that bypass weave."""

import json

import pytest

from weave.kube.node.cni.cni_monitor import DEFAULT_NETWORK, find_overriding_config, find_unattached_pods
from weave.model.containers.labels import POD_NAME, POD_NAMESPACE

WEAVE = {"name": "weave", "plugins": [{"type": "weave-net"}, {"type": "portmap"}]}
FLANNEL = {"name": "cbr0", "plugins": [{"type": "flannel"}]}
RUNNING = {"status": {"podIP": "10.32.0.5", "containerStatuses": [{"state": {"running": {}}}]}}


@pytest.mark.parametrize(
    ("name", "config", "overrides"),
    [
        ("10-flannel.conflist", FLANNEL, True),
        ("05-cilium.conf", {"type": "cilium-cni"}, True),
        ("87-podman.conflist", FLANNEL, False),
        ("10-flannel.conflist.bak", FLANNEL, False),
        ("00-own.conflist", WEAVE, False),
        ("00-multus.conf", {"type": "multus", "delegates": [WEAVE]}, False),
        ("00-multus.conf", {"type": "multus", "delegates": [FLANNEL]}, True),
        ("00-multus.conf", {"type": "multus-shim", "clusterNetwork": "/host/etc/cni/net.d/10-weave.conflist"}, False),
    ],
)
def test_the_first_configuration_must_call_weave(tmp_path, name, config, overrides):
    (tmp_path / "10-weave.conflist").write_text(json.dumps(WEAVE))
    (tmp_path / name).write_text(json.dumps(config))
    assert find_overriding_config(tmp_path) == (name if overrides else "")


@pytest.mark.parametrize("content", ["", "{"])
def test_a_first_file_that_the_runtime_cannot_parse_overrides(tmp_path, content):
    (tmp_path / "10-weave.conflist").write_text(json.dumps(WEAVE))
    (tmp_path / "05-cilium.conf").write_text(content)
    assert find_overriding_config(tmp_path) == "05-cilium.conf"


@pytest.mark.parametrize(
    ("pod", "attachment", "is_reported"),
    [
        (RUNNING, {}, True),
        (RUNNING, {"labels": {POD_NAMESPACE: "shop", POD_NAME: "web"}}, False),
        (RUNNING, {"labels": {POD_NAMESPACE: "shop", POD_NAME: "db"}, "addresses": ["10.32.0.5/12"]}, True),
        (RUNNING, {"addresses": ["10.32.0.5/12"]}, False),
        ({**RUNNING, "spec": {"hostNetwork": True}}, {}, False),
        ({**RUNNING, "metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}, {}, False),
        ({**RUNNING, "metadata": {"annotations": {DEFAULT_NETWORK: "lan"}}}, {}, False),
        ({"status": {"podIP": "10.32.0.5", "containerStatuses": [{"state": {"terminated": {}}}]}}, {}, False),
    ],
)
def test_a_running_pod_needs_a_weave_interface(pod, attachment, is_reported):
    assert [*find_unattached_pods({"shop/web": pod}, [attachment])] == (["shop/web"] if is_reported else [])

"""Annotations of a pod and its namespace shape the interface on weave."""

import pytest

from weave.cni.netconf import LEAST_BURST_BITS
from weave.errors import LocalError
from weave.kube.networks.weave_interface import annotations_to_cni_config


def annotated(**annotations):
    return {"metadata": {"annotations": {f"weave.network/{key}": value for key, value in annotations.items()}}}


def test_pod_annotation_overrides_namespace_annotation():
    namespace = annotated(subnet="10.40.0.0/24, fd00::/64", bandwidth="100M", addresses="10.40.0.1")
    assert annotations_to_cni_config(annotated(bandwidth="1Gi,10M"), namespace) == {
        "ipam": {"subnet": "10.40.0.0/24", "subnet6": "fd00::/64"},
        "runtimeConfig": {
            "bandwidth": {
                "ingressRate": 1 << 30,
                "ingressBurst": (1 << 30) // 10,
                "egressRate": 10_000_000,
                "egressBurst": LEAST_BURST_BITS,
            }
        },
    }
    assert annotations_to_cni_config(annotated(subnet="10.41.0.0/24"), annotated(subnet="10.40.0.0/24")) == {
        "ipam": {"subnet": "10.41.0.0/24"}
    }


def test_the_address_by_which_a_pod_leaves_is_a_label_of_its_container():
    labels = [{"key": "weave.network/egress", "value": "192.168.1.60"}]
    assert annotations_to_cni_config(annotated(), annotated(egress="192.168.1.60")) == {
        "args": {"cni": {"labels": labels}}
    }


def test_only_a_pod_has_addresses_of_its_own():
    assert annotations_to_cni_config(annotated(addresses="10.40.0.9,fd00::9/64"), None) == {
        "runtimeConfig": {"ips": ["10.40.0.9", "fd00::9/64"]}
    }
    assert annotations_to_cni_config(annotated(), annotated(addresses="10.40.0.9")) == {}


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("subnet", "10.40.0.0/33"),
        ("subnet", "10.40.0.0/24,10.41.0.0/24"),
        ("addresses", "here"),
        ("egress", "192.168.1.600"),
        ("egress", "127.0.0.1"),
        ("bandwidth", "fast"),
        ("bandwidth", "0"),
        ("bandwidth", "1M,2M,3M"),
    ],
)
def test_a_wrong_value_is_named(key, value):
    with pytest.raises(LocalError, match=f"weave.network/{key}"):
        annotations_to_cni_config(annotated(**{key: value}), None)

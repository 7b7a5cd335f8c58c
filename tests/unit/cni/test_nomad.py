"""The names, labels and workload of a Nomad allocation."""

import pytest

from tests.unit.cni.calls import call
from tests.unit.controllers.cni.test_names import HOST, LONG
from weave.api.monitoring.workloads import identify_workload
from weave.cni.plan import container_labels
from weave.cni.request import CniCall
from weave.controllers.cni.net import dns_names_to_register
from weave.model.containers.labels import NOMAD_GROUP, NOMAD_JOB, NOMAD_NAMESPACE

ALLOCATION = "8ba85cef-26cc-40d5-91b9-8f8dc1d1c6a0"


def add(namespace: str, job: str, group: str, *, has_dns: bool = True) -> CniCall:
    args = f"IgnoreUnknown=true;NOMAD_NAMESPACE={namespace};NOMAD_JOB_ID={job};NOMAD_GROUP_NAME={group}"
    return call({"weaveDNS": has_dns}, CNI_ARGS=args)


@pytest.mark.parametrize(
    ("namespace", "job", "group", "names"),
    [
        ("default", "shop", "web", ["web.shop", "web.shop.default"]),
        ("prod", "shop", "web", ["web.shop.prod"]),
        ("default", "shop.prod", "web", ["web.shop.prod.default"]),
        ("prod", "backup/periodic-1767225600", "run", ["run.backup.prod"]),
        ("prod", "resize/dispatch-1767225600-a1b2c3d4", "run", ["run.resize.prod"]),
        ("default", "shop", "web servers", []),
        ("default", LONG, "web", []),
    ],
)
def test_an_allocation_has_the_names_of_its_group(namespace: str, job: str, group: str, names: list[str]) -> None:
    assert dns_names_to_register(add(namespace, job, group), HOST) == tuple(f"{name}.weave.local." for name in names)


def test_a_network_without_weave_dns_registers_no_name() -> None:
    assert dns_names_to_register(add("default", "shop", "web", has_dns=False), HOST) == ()


def test_an_invalid_label_value_is_omitted() -> None:
    labels = {NOMAD_NAMESPACE: "prod", NOMAD_JOB: "shop"}
    assert container_labels(add("prod", "shop", "web")) == {**labels, NOMAD_GROUP: "web"}
    assert container_labels(add("prod", "shop", "web servers")) == labels


@pytest.mark.parametrize(("namespace", "project"), [("default", "shop"), ("prod", "shop.prod")])
def test_the_workload_is_the_group(namespace: str, project: str) -> None:
    workload = identify_workload(ALLOCATION, ["web.shop"], container_labels(add(namespace, "shop", "web")))
    assert workload == (f"{project}/web-8ba85cef", f"{project}/web", project)

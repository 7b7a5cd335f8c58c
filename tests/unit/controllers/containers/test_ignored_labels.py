"""A label that is meant for weave, but has no effect, is reported with the nearest valid key."""

import json
from dataclasses import replace

import pytest

from tests.unit.codes.assertions import assert_replayed
from tests.unit.controllers.host import SlowStore, fake_host, spec
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.ignored_labels import CONTAINER_LABELS, POD_ANNOTATIONS
from weave.api.diagnosis.severity import WARNING
from weave.controllers.containers.runtime_labels import build_ignored_label_component, labels_for_policy_selectors
from weave.controllers.networks.compose import REPLICAS_LABEL
from weave.diagnosis.findings.policy_coverage import ineffective_label_findings
from weave.kube.names.pod_names import ANNOTATION
from weave.kube.networks.plans import add_pod_and_namespace_labels
from weave.kube.networks.weave_interface import ADDRESSES, BANDWIDTH, SUBNET
from weave.model.containers.labels import Labels
from weave.model.containers.runtime_containers import ContainerNetworking, RuntimeContainer
from weave.runtimes.docker.extra_networks import LABEL as NETWORKS_LABEL
from weave.runtimes.secondary.pods import PodNetworkSelectionStore


async def findings_of_container(labels: Labels) -> list[Finding]:
    async with fake_host() as host:
        request = spec(fqdns=["db.weave.local.", "shop-db-1.weave.local."])
        await host.containers.attach(replace(request, labels=labels_for_policy_selectors(labels)))
        return list(build_ignored_label_component(host.containers).warnings())


async def findings_of_pod(**metadata: Labels) -> list[Finding]:
    pods = PodNetworkSelectionStore(SlowStore())
    document = add_pod_and_namespace_labels({"pod": "shop/db", "uid": "1"}, {"metadata": metadata}, {})
    await pods.apply_agent_update(json.dumps({"changed": [document]}).encode())
    return list(pods.component.warnings())


@pytest.mark.parametrize("value", ["web", "web:80"])
@pytest.mark.parametrize(
    ("key", "intended"),
    [
        *((key, "weave.allow") for key in ("weave.alow", "Weave_Allow", "waeve.allow", "weave.ingress")),
        *((key, "weave.allow") for key in ("weave.allow ", " weave.allow", "weave.allow: web:80", "weave.allow\x1b")),
        ("weave.egres", "weave.egress"),
        ("weave.sites", "weave.site"),
        ("weave.namespace", "weave.local/namespace"),
    ],
)
async def test_a_mistyped_key_is_reported(key: str, intended: str, value: str, autojump_clock: object) -> None:
    [finding] = await findings_of_container({key: value})
    assert "shop-db-1" in finding.text
    assert f"if you meant {intended}," in finding.text
    assert finding.text.isprintable()


async def test_valid_and_unrelated_labels_are_not_reported(autojump_clock: object) -> None:
    keys = (*CONTAINER_LABELS, REPLICAS_LABEL, NETWORKS_LABEL, "allow", "web.service", "weave.works/role")
    assert not await findings_of_container(dict.fromkeys(keys, "2") | {"weave.allow": "web:80", "weave.site": "a 80"})
    annotations = dict.fromkeys((*POD_ANNOTATIONS, ANNOTATION, ADDRESSES, BANDWIDTH, SUBNET), "")
    assert not await findings_of_pod(labels={"name": "weave-net"}, annotations=annotations)


async def test_the_findings_of_containers(autojump_clock: object) -> None:
    assert_replayed("policy-label-misspelled", WARNING, await findings_of_container({"weave.alow": "web:80"}))
    assert_replayed("label-unknown", WARNING, await findings_of_container({"weave.srvice": "shop 80"}))
    assert_replayed("label-value-invalid", WARNING, await findings_of_container({"weave.local/namespace": " prod"}))
    login = {"weave.site": "a.test 80", "traefik.http.routers.a.middlewares": "login@file"}
    assert_replayed("site-labels-not-enabled", WARNING, await findings_of_container(login))


async def test_the_findings_of_pods(autojump_clock: object) -> None:
    assert_replayed("pod-label-ignored", WARNING, await findings_of_pod(labels={"weave.allow": "web"}))
    assert_replayed("pod-label-ignored", WARNING, await findings_of_pod(annotations={"weave.alow": "web:80"}))
    assert_replayed("pod-annotation-intended", WARNING, await findings_of_pod(labels={"weave.network/egress": "a"}))


def test_a_mistyped_key_outside_the_weave_network_is_reported() -> None:
    container = RuntimeContainer("id", "db", labels_for_policy_selectors({"weave.alow": "a:1"}), ContainerNetworking())
    assert [finding.code for finding in ineffective_label_findings("h1", [container], [])] == [
        "policy-label-misspelled"
    ]

"""A duplicate name or an invalid object never weakens isolation, while weave-npc runs or after a restart."""

import json
from pathlib import Path

import pytest

from tests.unit.npc.source.directory_poller import Poller, document
from weave.cli.policy.manifests import load_snapshot_from_files
from weave.errors import LocalError
from weave.npc.source.debounce import MAX_DELAY_S


def manifest(version: str, kind: str, name: str, spec: str) -> str:
    return f"---\napiVersion: {version}\nkind: {kind}\nmetadata: {{name: '{name}'}}\nspec: {spec}\n"


def core(kind: str, metadata: str = "labels: {env: prod}") -> str:
    return f"---\napiVersion: v1\nkind: {kind}\nmetadata: {{name: shop, {metadata}}}\n"


def cilium(rules: str, name: str = "deny") -> str:
    return manifest("cilium.io/v2", "CiliumClusterwideNetworkPolicy", name, f"{{endpointSelector: {{}}, {rules}}}")


def allow_namespaces(operator: str) -> str:
    selector = json.dumps({"matchExpressions": [{"key": "env", "operator": operator, "values": ["prod"]}]})
    spec = f"{{podSelector: {{}}, ingress: [{{from: [{{namespaceSelector: {selector}}}]}}]}}"
    return manifest("networking.k8s.io/v1", "NetworkPolicy", "allow", spec)


DENY_PROD = manifest(
    "policy.networking.k8s.io/v1alpha2",
    "ClusterNetworkPolicy",
    "prod",
    "{tier: Admin, priority: 1, subject: {namespaces: {matchLabels: {env: prod}}}, "
    "ingress: [{action: Deny, from: [{namespaces: {}}]}]}",
)
DENY_WORLD = "egressDeny: [{toEntities: [world]}]"
DENY_SERVICE = cilium("egressDeny: [{toServices: [{k8sService: {serviceName: shop, namespace: default}}]}]")
DENY_ACCOUNT = cilium("ingressDeny: [{fromEndpoints: [{matchLabels: {io.cilium.k8s.policy.serviceaccount: a}}]}]")
NAMESPACE = core("Namespace")
BAD_LABEL = "labels: {env: prod, team: 5}"
CASES = {
    "policy in two files": (document(), "", document(server="job")),
    "policy twice in a file": ("", document(), document() + document(server="job")),
    "translated name": (cilium(DENY_WORLD), "", cilium("ingress: [{fromEntities: [all]}]", "deny:deny")),
    "namespace in two files": (DENY_PROD + NAMESPACE, "", core("Namespace", "labels: {}")),
    "namespace label": (DENY_PROD, NAMESPACE, core("Namespace", BAD_LABEL)),
    "namespace syntax": (DENY_PROD, NAMESPACE, NAMESPACE + "{{"),
    "kind in lower case": (DENY_PROD, NAMESPACE, core("namespace")),
    "misspelled kind": (DENY_PROD, NAMESPACE, core("Namspace")),
    "missing kind": (DENY_PROD, NAMESPACE, core("")),
    "misspelled labels": (DENY_PROD, NAMESPACE, core("Namespace", "label: {env: prod}")),
    "top-level labels": (DENY_PROD, NAMESPACE, core("Namespace", "") + "labels: {env: prod}"),
    "negated selector": (allow_namespaces("NotIn"), NAMESPACE, core("Namespace", BAD_LABEL)),
    "node": (cilium("egressDeny: [{toEntities: [remote-node]}]"), core("Node"), core("Node", BAD_LABEL)),
    "service": (DENY_SERVICE, core("Service"), core("Service", BAD_LABEL)),
    "pod": (DENY_ACCOUNT, core("Pod"), core("Pod", BAD_LABEL)),
}


@pytest.mark.parametrize("name", ["a.yaml", "z.yaml"])
@pytest.mark.parametrize(("other", "before", "after"), CASES.values(), ids=CASES)
def test_unusable_input_fails_closed(tmp_path: Path, name: str, other: str, before: str, after: str) -> None:
    (tmp_path / "other.yaml").write_text(other)
    (tmp_path / name).write_text(before)
    running = Poller(tmp_path)
    objects = dict(running.store.objects)
    assert running.store.source_health.is_healthy
    (tmp_path / name).write_text(after)
    running.wait(MAX_DELAY_S + 1)
    restarted = Poller(tmp_path)
    assert (running.store.objects, restarted.store.is_synced) == (objects, False)
    for health in (running.store.source_health, restarted.store.source_health):
        assert (health.is_healthy, name in health.message) == (False, True)
    with pytest.raises(LocalError, match=name):
        load_snapshot_from_files([tmp_path], "default")


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (document(), document() * 2),
        (DENY_PROD + NAMESPACE, core("Namespace", "labels: {env: prod, chart: db}")),
        (DENY_PROD, core("Pod", BAD_LABEL) + core("Node", BAD_LABEL) + core("Service", BAD_LABEL)),
        (DENY_PROD, "kind: Deployment\n{{"),
        (allow_namespaces("In"), core("Namespace", BAD_LABEL)),
    ],
)
def test_harmless_input_does_not_block_the_start(tmp_path: Path, first: str, second: str) -> None:
    (tmp_path / "a.yaml").write_text(first)
    (tmp_path / "b.yaml").write_text(second)
    assert Poller(tmp_path).store.is_synced


def test_a_duplicate_takes_effect_when_the_original_is_removed(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(document())
    poller = Poller(tmp_path)
    (tmp_path / "b.yaml").write_text(document(server="job"))
    poller.wait(2)
    (tmp_path / "a.yaml").unlink()
    poller.wait(2)
    assert (("job", "db") in poller.allowed(), poller.store.source_health.is_healthy) == (True, True)


def test_a_later_file_overrides_the_rules_for_the_same_pods_with_a_warning(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(document())
    (tmp_path / "b.yaml").write_text(document(client="job"))
    poller = Poller(tmp_path)
    [warning] = poller.store.source_health.overridden_policies
    assert not poller.store.source_health.skipped_paths
    assert warning.endswith("in a.yaml is overridden by a later definition in b.yaml")
    assert (("job", "db") in poller.allowed(), ("web", "db") in poller.allowed()) == (True, False)


@pytest.mark.parametrize(
    ("original", "copy"),
    [
        (DENY_PROD, DENY_PROD.replace("Deny", "Accept")),
        (DENY_PROD, DENY_PROD.replace("ingress", "egress").replace("from", "to")),
        (DENY_PROD, DENY_PROD.replace("Admin", "Baseline")),
        (cilium(DENY_WORLD), DENY_SERVICE),
    ],
)
def test_a_copy_cannot_override_a_deny_rule(tmp_path: Path, original: str, copy: str) -> None:
    (tmp_path / "deny.yaml").write_text(original)
    running = Poller(tmp_path)
    objects = dict(running.store.objects)
    (tmp_path / "deny_old.yaml").write_text(copy)
    running.wait(2)
    assert (running.store.objects, running.store.source_health.is_healthy) == (objects, False)
    assert not Poller(tmp_path).store.is_synced


def test_the_log_names_the_definition_in_force(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    for name, client in (("a", "web"), ("b", "job"), ("c", "web")):
        (tmp_path / f"{name}.yaml").write_text(document(client=client))
    poller = Poller(tmp_path)
    poller.wait(2)
    assert poller.store.source_health.overridden_policies[-1].endswith("in c.yaml")
    assert caplog.messages.count("a policy is overridden") == 2


@pytest.mark.parametrize(("policy", "can_start"), [(DENY_PROD, False), (allow_namespaces("In"), True)])
def test_an_emptied_namespace_blocks_only_if_required(tmp_path: Path, policy: str, can_start: bool) -> None:
    (tmp_path / "policy.yaml").write_text(policy)
    (tmp_path / "shop.yaml").write_text(NAMESPACE)
    Poller(tmp_path)
    (tmp_path / "shop.yaml").write_text("")
    assert Poller(tmp_path).store.is_synced == can_start


def test_an_empty_placeholder_is_reported(tmp_path: Path) -> None:
    (tmp_path / "db.yaml").touch()
    assert Poller(tmp_path).store.source_health.skipped_paths == ("db.yaml is empty; restore or delete it",)

"""Files as people have them: objects are read, other files ignored, and nothing that could be a policy is left out."""

import json

import pytest

from weave.npc.policy.model import Tier, TierAction
from weave.npc.policy.parsing.fields import ManifestError
from weave.npc.source.files import IGNORED, merge_file_contents, read_objects

POD = "{apiVersion: v1, kind: Pod, metadata: {name: %s}}"
ODD = '{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "annotations": {"a": %s}}}'
POLICY = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: shut}, spec: {podSelector: {}}}"


def read(text, *, is_json=False, **how):
    return read_objects(text if isinstance(text, bytes) else text.encode(), is_json=is_json, **how)


def names(text, **how):
    return [str(identity) for identity in read(text, **how).objects]


def faults(text, **how):
    """Return what is wrong with objects that are no policies, in a line each."""
    found = read(text, **how)
    assert not found.objects
    return "; ".join(found.faults.values())


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("", []),
        ("---\n---\n", []),
        (POD % "a", ["Pod default/a"]),
        (f"{POD % 'a'}\n---\n{POD % 'b'}", ["Pod default/a", "Pod default/b"]),
        (f"kind: List\nitems: [{POD % 'a'}, {POD % 'b'}]", ["Pod default/a", "Pod default/b"]),
        (f"- {POD % 'a'}\n- {POD % 'b'}", ["Pod default/a", "Pod default/b"]),
        ("{apiVersion: v1, kind: PodList, items: [{metadata: {name: a}}]}", ["Pod default/a"]),
    ],
)
def test_objects_of_a_file(text, found):
    assert names(text) == found


@pytest.mark.parametrize(
    "text",
    [
        "{apiVersion: v1, kind: Secret, metadata: {name: s}}",
        "apiVersion: kustomize.config.k8s.io/v1beta1\nkind: Kustomization\nresources: [db.yaml]",
        "resources: [network-policy.yaml]",
        "apiVersion: v2\nname: chart\nversion: 1.0.0",
        "networkPolicy: {enabled: true, ingress: []}\nitems: [1, {a: b}]",
        "services: {web: {image: nginx}}",
        "a: b",
        "- a",
        "5",
        "some text",
        "a: *b",
        "{",
        "key:\n\tvalue: 1",
        "{{ if .Values.job }}\nkind: ConfigMap\n{{ end }}",
        "{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: a}, spec: {rules: []}}",
        "{apiVersion: serving.knative.dev/v1, kind: Service, metadata: {name: a}}",
        "{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: a}, spec: {selector: {}}}",
        b"name: caf\xe9",
    ],
)
def test_irrelevant_kinds_are_ignored(text):
    found = read(text)
    assert (found.objects, list(found.warnings)) == ({}, [])
    assert {identity.kind for identity in found.faults} <= {IGNORED}


@pytest.mark.parametrize(
    ("version", "kind"),
    [
        ("networking.k8s.io/v1", "Networkpolicy"),
        ("networking.k8s.io/v1", "NetworkPolicies"),
        ("networking.k8s.io/v1", "network-policy"),
        ("networking.k8s.io/v2", "NetworkPolicy"),
        ("extensions/v1beta1", "NetworkPolicy"),
        ("Networking.k8s.io/v1", "NetworkPolicy"),
        ("networking.k8s.io/v1", "NetworkPolcy"),
        ("networking.k8s.io/v1", "ＮetworkＰolicy"),
        ("policy.networking.k8s.io/v1", "ClusterNetworkPolicy"),
        ("networking.k8s.io/v1", "AdminNetworkPolicy"),
    ],
)
def test_a_mistyped_policy_is_refused(version, kind):
    with pytest.raises(ManifestError, match=r"'shut': kind .* is not supported; write kind: [A-Z]"):
        read(f"{{apiVersion: {version}, kind: {kind}, metadata: {{name: shut}}}}")


@pytest.mark.parametrize(
    ("version", "kind", "product"),
    [
        ("crd.projectcalico.org/v1", "GlobalNetworkPolicy", "Calico"),
        ("projectcalico.org/v3", "NetworkPolicy", "Calico"),
        ("crd.antrea.io/v1beta1", "ClusterNetworkPolicy", "Antrea"),
        ("k8s.ovn.org/v1", "EgressFirewall", "OVN"),
    ],
)
def test_a_policy_of_another_product_is_refused(version, kind, product):
    with pytest.raises(ManifestError, match=f"weave-npc does not enforce {kind} of {product}"):
        read(f"{{apiVersion: {version}, kind: {kind}, metadata: {{name: shut}}}}")


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (POLICY.replace("apiVersion: networking.k8s.io/v1, ", ""), "apiVersion is missing"),
        (POLICY.replace("kind: NetworkPolicy, ", ""), "kind is missing"),
        (POLICY.replace("name: shut", "generateName: shut-"), "metadata.name is missing"),
        (POLICY.replace("name: shut", "name: shut, namespace: '${NS}'"), "fill in the template"),
        (POLICY.replace("spec: {podSelector: {}}", "spec: {}, podSelector: {}"), "belongs under spec"),
        (POLICY + "}", "line 1: "),
        ("podSelector: {}\npolicyTypes: [Ingress]", "kind is missing"),
        ("{{ if .Values.policy }}\nkind: NetworkPolicy\n{{ end }}", "render it first"),
        ("kind: NetworkPolicy\nspec:\n\tpodSelector: {}", "not with tabs"),
        (
            f"# caf\u00e9\n{POLICY}".encode("latin-1"),
            "line 1 has a character that is not valid UTF-8; save the file as UTF-8",
        ),
        ("kind: NetworkPolicy\n\x0b", "U+000B"),
        ("!!python/object:os.system {} # NetworkPolicy", "could not determine a constructor"),
    ],
)
def test_what_could_be_a_policy_is_refused_with_the_reason(text, why):
    with pytest.raises(ManifestError) as found:
        read(text)
    assert why in str(found.value)
    assert "\n" not in str(found.value)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("{apiVersion: v1, kind: Namespace, metadata: {name: a, labels: {team: 5}}}", "Namespace 'a': metadata.labels"),
        ("{apiVersion: v1, kind: Node, metadata: {name: a, labels: [team]}}", "Node 'a': metadata.labels should be an"),
        (
            "{apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {containers: [{ports: [{name: sql}]}]}}",
            "containerPort",
        ),
        ("{apiVersion: v1, kind: Pod}", "Pod: metadata.name"),
        ("{apiVersion: v1, metadata: {name: a}}", "kind is missing"),
        ("{kind: Pod, metadata: {name: a}}", "apiVersion is missing; for kind: Pod write apiVersion: v1"),
        ("{apiVersion: v2, kind: Pod, metadata: {name: a}}", "write kind: Pod"),
        ("{apiVersion: v1, kind: namespaces, metadata: {name: a}}", "write kind: Namespace"),
        ("{apiVersion: batch/v1, kind: Job, metadata: {generateName: migrate-}, spec: {}}", "spec.template is missing"),
        ("apiVersion: v1\nkind: Pod\nmetadata: {name: a\n", "line "),
    ],
)
def test_another_object_that_cannot_be_read_is_a_fault_and_closes_nothing(text, why):
    assert why in faults(text)


# Kinds


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("{apiVersion: apps/v1, kind: Deployment, metadata: {name: a}, spec: {template: %s}}", "a"),
        ("{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: a}, spec: {template: %s}}", "a"),
        ("{apiVersion: batch/v1, kind: Job, metadata: {generateName: a-}, spec: {template: %s}}", "a"),
        (
            "{apiVersion: batch/v1, kind: CronJob, metadata: {name: a}, spec: {jobTemplate: {spec: {template: %s}}}}",
            "a",
        ),
    ],
)
def test_a_workload_is_a_pod_by_its_template(text, name):
    template = "{metadata: {labels: {app: web}}, spec: {containers: [{ports: [{name: http, containerPort: 80}]}]}}"
    [found] = [one.value for one in read(text % template, namespace="shop").objects.values()]
    assert (found.namespace, found.name, found.labels["app"], found.ports[0].port) == ("shop", name, "web", 80)


@pytest.mark.parametrize(
    ("kind", "priority", "tier"),
    [("AdminNetworkPolicy", "priority: 7, ", Tier.ADMIN), ("BaselineAdminNetworkPolicy", "", Tier.BASELINE)],
)
def test_policies_of_the_older_api_are_read_as_the_new_ones(kind, priority, tier):
    rules = (
        "egress: [{action: Allow, to: [{networks: [10.0.0.0/8]}], ports: [{portNumber: {port: 53, protocol: UDP}}"
        ", {portRange: {start: 1, end: 9}}]}, {action: Deny, to: [{namespaces: {}}], ports: [{namedPort: web}]}]"
    )
    [found] = read(
        f"{{apiVersion: policy.networking.k8s.io/v1alpha1, kind: {kind}, metadata: {{name: default}}, "
        f"spec: {{{priority}subject: {{namespaces: {{}}}}, {rules}}}}}"
    ).objects.values()
    assert (found.value.name, found.value.tier, found.value.problems) == (f"{kind}/default", tier, ())
    assert [rule.action for rule in found.value.egress] == [TierAction.ACCEPT, TierAction.DENY]


# YAML and JSON


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("is_json", [False, True])
def test_a_byte_order_mark_selects_the_encoding(encoding, is_json):
    assert names(("\ufeff" + ODD % '"é"').encode(encoding), is_json=is_json) == ["Pod default/a"]


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32"])
def test_a_policy_in_another_encoding_is_an_error(encoding):
    with pytest.raises(ManifestError, match=r"NUL characters.*save the file as UTF-8"):
        read("kind: NetworkPolicy\n".encode(encoding))


def test_json_values_may_follow_each_other_or_form_a_list():
    one, other = (json.dumps({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}}) for name in "ab")
    assert names(f"{one}\n{other}\n", is_json=True) == names(f"[{one}, {other}]", is_json=True) == ["Node a", "Node b"]


@pytest.mark.parametrize(
    ("text", "is_json"),
    [
        ("kind: NetworkPolicy\nspec:\n  podSelector: {}\n  podSelector: {a: b}\n", False),
        (
            '{"kind": "NetworkPolicy", "x": [{"podSelector": 1}],\n"spec": {\n"podSelector": {},\n"podSelector": 1}}',
            True,
        ),
    ],
)
def test_a_key_that_is_there_twice_is_an_error_with_its_line(text, is_json):
    with pytest.raises(ManifestError, match="line 4: the key 'podSelector' appears twice"):
        read(text, is_json=is_json)


def test_merge_keys():
    [found] = read("""
labels: &labels {app: web, tier: front}
apiVersion: v1
kind: Pod
metadata: {name: a, labels: {<<: [*labels, {more: x, app: other}], tier: back}}
""").objects.values()
    assert found.value.labels == {"app": "web", "more": "x", "tier": "back"}


@pytest.mark.slow
def test_merge_keys_do_not_multiply():
    keys = ", ".join(f"k{number}: 1" for number in range(1000))
    lines = [f"m0: &m0 {{{keys}}}", "kind: NetworkPolicy"]
    lines += [f"m{level}: &m{level} {{<<: [{', '.join([f'*m{level - 1}'] * 99)}]}}" for level in range(1, 12)]
    with pytest.raises(ManifestError, match="merge key"):
        read("\n".join(lines))


@pytest.mark.slow
def test_references_that_mean_a_million_values_are_refused():
    lines = ["apiVersion: v1", "kind: Pod", "metadata: {name: a}", "l0: &l0 [1]"]
    lines += [f"l{level}: &l{level} [{', '.join([f'*l{level - 1}'] * 9)}]" for level in range(1, 12)]
    assert "parts" in faults("\n".join(lines))


@pytest.mark.parametrize("date", ["2024-05-01", "2024-05-01T10:00:00Z", "!!timestamp 2024-05-01"])
def test_dates_are_texts_as_they_are_written(date):
    [found] = read(ODD % date).objects.values()
    assert found.raw_manifest["metadata"]["annotations"] == {"a": date.removeprefix("!!timestamp ")}


@pytest.mark.parametrize(
    "odd",
    [
        ".nan",
        "-.inf",
        "!!binary aGk=",
        "!!set {a, b}",
        f"0x{'f' * 5000}",
        "{!!binary aGk=: b}",
        "{.nan: b}",
        "[[.nan]]",
    ],
)
def test_values_outside_json_are_rejected(odd):
    assert "JSON" in faults(ODD % odd)


@pytest.mark.parametrize("odd", ["NaN", "-Infinity", '"\\ud800"'])
def test_json_files_with_unrepresentable_values(odd):
    assert "JSON cannot represent" in faults(ODD % odd, is_json=True)


# Several files


def test_duplicate_name_in_two_files_is_reported():
    one, other = read(POLICY), read(POLICY.replace("{}}", "{}, ingress: [{}]}"))
    assert merge_file_contents({"a.yaml": one, "b.yaml": one}).warnings == []
    assert merge_file_contents({"a.yaml": one, "b.yaml": other}).warnings == [
        "NetworkPolicy default/shut is in a.yaml and in b.yaml; the one in b.yaml is used"
    ]


def test_kustomization_that_modifies_other_files_is_reported():
    assert "kustomize build" in read("kind: Kustomization\nnamespace: shop\nresources: [db.yaml]").warnings[0]


def test_an_unknown_metadata_field_rejects_a_policy_only_if_it_may_be_the_namespace() -> None:
    text = b"{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: db, %s}, spec: {podSelector: {}}}"
    with pytest.raises(ManifestError, match="namepsace"):
        read_objects(text % b"namepsace: shop", is_json=False)
    contents = read_objects(text % b"namespace: shop, lables: {}", is_json=False)
    assert (len(contents.objects), "lables" in contents.warnings[0]) == (1, True)

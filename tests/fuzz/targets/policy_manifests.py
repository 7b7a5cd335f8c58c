"""Manifests of pods and policies, from an API server or a file.

Input: JSON. Allowed: a value, or `ManifestError`. A policy that has a name, in a valid namespace, is never refused,
whatever is wrong in its `spec`: ignoring it would fail open. Every parsed policy can be evaluated, and every message
fits on a line.
"""

import json
from ipaddress import ip_address

from tests.conformance.policy.runner import connect
from weave.model.containers.labels import is_label_value
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.model import ClusterPolicy, NetworkPolicy, Pod, Protocol, TranslatedCiliumPolicy
from weave.npc.policy.parsing.fields import ManifestError
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest
from weave.npc.policy.selectors import format_selector

MUTATIONS = 1500
POLICIES = (
    ("networking.k8s.io/v1", "NetworkPolicy"),
    ("policy.networking.k8s.io/v1alpha2", "ClusterNetworkPolicy"),
    ("cilium.io/v2", "CiliumNetworkPolicy"),
    ("cilium.io/v2", "CiliumClusterwideNetworkPolicy"),
)
TOP_FIELDS = {"apiVersion", "kind", "metadata", "spec", "status"}
"""Other fields beside `spec` are in the wrong place. A person has to correct that."""
SOMEBODY = Pod("x", "a", {"app": "a"}, (ip_address("10.0.0.1"),))


def target(data: bytes) -> None:
    try:
        manifest = json.loads(data)
    except ValueError, RecursionError:
        return
    try:
        value = parse_manifest(manifest)
    except ManifestError as exc:
        expect_right_to_refuse(manifest, str(exc))
        return
    cluster = build_snapshot([SOMEBODY, value])
    for pod in cluster.pods.values():
        evaluate(PolicyIndex(cluster), connect(SOMEBODY, pod, Protocol.TCP, 80))
        evaluate(PolicyIndex(cluster), connect(pod, SOMEBODY, Protocol.TCP, 80))
    for policy in value.translated_policies if isinstance(value, TranslatedCiliumPolicy) else (value,):
        if isinstance(policy, NetworkPolicy | ClusterPolicy):
            assert all(problem.isprintable() and problem.endswith(".") for problem in policy.problems)
            assert policy.name.isprintable()
            format_selector(policy.pod_selector)


def expect_right_to_refuse(manifest: object, reason: str) -> None:
    assert reason.isprintable()
    is_named_policy = (
        isinstance(manifest, dict)
        and (manifest.get("apiVersion"), manifest.get("kind")) in POLICIES
        and manifest.keys() <= TOP_FIELDS
        and isinstance(manifest.get("metadata"), dict)
        and isinstance(manifest["metadata"].get("name"), str)
        and can_be_a_namespace(manifest["metadata"].get("namespace"))
    )
    assert not is_named_policy, reason


def can_be_a_namespace(value: object) -> bool:
    return value in (None, "") or (isinstance(value, str) and is_label_value(value))


def _seed(kind: int, spec: object) -> bytes:
    version, name = POLICIES[kind]
    return json.dumps(
        {"apiVersion": version, "kind": name, "metadata": {"name": "n", "namespace": "x"}, "spec": spec}
    ).encode()


SELECTOR = {"matchLabels": {"app": "a"}, "matchExpressions": [{"key": "b", "operator": "In", "values": ["c"]}]}
SEEDS: list[bytes] = [
    json.dumps(
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": "p", "namespace": "x", "labels": {"a": "b"}},
            "spec": {
                "nodeName": "n",
                "containers": [{"ports": [{"name": "web", "containerPort": 80}]}],
                "initContainers": [{"restartPolicy": "Always", "ports": []}],
            },
            "status": {"phase": "Running", "podIPs": [{"ip": "10.0.0.2"}, {"ip": "fd00::2"}]},
        }
    ).encode(),
    json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "x", "labels": {"a": "b"}}}).encode(),
    json.dumps(
        {
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": "n"},
            "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]},
        }
    ).encode(),
    _seed(
        0,
        {
            "podSelector": SELECTOR,
            "policyTypes": ["Ingress", "Egress"],
            "ingress": [
                {
                    "from": [{"podSelector": {}}, {"namespaceSelector": SELECTOR}],
                    "ports": [{"port": 80, "endPort": 90}, {"port": "web", "protocol": "UDP"}],
                }
            ],
            "egress": [{"to": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"]}}]}, {}],
        },
    ),
    _seed(
        1,
        {
            "tier": "Admin",
            "priority": 5,
            "subject": {"pods": {"namespaceSelector": {}, "podSelector": SELECTOR}},
            "ingress": [
                {
                    "name": "a",
                    "action": "Deny",
                    "from": [{"namespaces": SELECTOR}],
                    "protocols": [{"destinationNamedPort": "web"}],
                }
            ],
            "egress": [
                {
                    "action": "Pass",
                    "to": [{"networks": ["10.0.0.0/8", "::/0"]}, {"nodes": {}}],
                    "protocols": [
                        {"tcp": {"destinationPort": {"range": {"start": 1, "end": 9}}}},
                        {"udp": {"destinationPort": {"number": 53}}},
                    ],
                }
            ],
        },
    ),
    _seed(
        2,
        {
            "endpointSelector": SELECTOR,
            "ingress": [
                {},
                {
                    "fromEndpoints": [{"matchLabels": {"k8s:io.kubernetes.pod.namespace": "x"}}],
                    "toPorts": [
                        {
                            "ports": [{"port": "80", "protocol": "TCP"}, {"port": "web"}],
                            "rules": {
                                "http": [
                                    {
                                        "method": "GET|PUT",
                                        "path": "/a/[^/]*$",
                                        "host": r"a\.b",
                                        "headers": ["X-A: b", "X-B"],
                                    }
                                ]
                            },
                        }
                    ],
                },
            ],
            "egress": [{"toEntities": ["all"], "toPorts": [{"ports": [{"port": "1", "endPort": 9}]}]}],
        },
    ),
    _seed(2, {"endpointSelector": {}, "egressDeny": [{}]}),
    _seed(
        3,
        {
            "endpointSelector": SELECTOR,
            "enableDefaultDeny": {"ingress": False},
            "ingress": [
                {
                    "toPorts": [
                        {
                            "ports": [{"port": "80"}],
                            "rules": {"http": [{"headerMatches": [{"name": "A", "value": "b"}]}]},
                        }
                    ]
                }
            ],
            "ingressDeny": [{"fromEntities": ["cluster", "world"], "toPorts": [{"ports": [{"port": "1"}]}]}],
        },
    ),
    _seed(
        2,
        {
            "endpointSelector": {"matchLabels": {"io.cilium.k8s.policy.serviceaccount": "a"}},
            **{
                field: [
                    {
                        "toServices": [
                            {"k8sService": {"serviceName": "a", "namespace": "x"}},
                            {"k8sServiceSelector": {"selector": SELECTOR}},
                        ]
                    },
                    {
                        "toEntities": ["host", "ingress"],
                        "icmps": [{"fields": [{"type": 8}, {"type": "3", "family": "IPv6"}]}],
                    },
                    {"toFQDNs": [{"matchPattern": "**.a-*.example"}]},
                    {"toNodes": [SELECTOR]},
                    {"toCIDR": ["10.0.0.0/8"]},
                ]
                for field in ("egress", "egressDeny")
            },
        },
    ),
    _seed(0, [1]),
    _seed(1, "x"),
]

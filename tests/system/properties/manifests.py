"""The policies of a configuration, as CiliumNetworkPolicy objects. No I/O."""

from typing import Any

from tests.system.properties.configuration import FLOW_PORT, HTTP_PORT, Configuration, Ingress

Manifest = dict[str, Any]

ANY_CLUSTER = {"matchExpressions": [{"key": "io.cilium.k8s.policy.cluster", "operator": "Exists"}]}
HTTP = {"ports": [{"port": str(HTTP_PORT), "protocol": "TCP"}]}
FLOWS = {"ports": [{"port": str(FLOW_PORT), "protocol": "UDP"}]}
DNS = {"ports": [{"port": "53", "protocol": "ANY"}]}


def manifests(configuration: Configuration) -> list[Manifest]:
    """Return all policies."""
    return [
        *(_policy("ingress", app, _ingress(policy)) for app, policy in configuration.ingress.items()),
        *(_policy("domains", app, _egress(names)) for app, names in configuration.domains.items()),
    ]


def _policy(kind: str, app: str, rules: Manifest) -> Manifest:
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": f"{kind}-{app}"},
        "spec": {"endpointSelector": {"matchLabels": {"app": app}}, **rules},
    }


def _ingress(policy: Ingress) -> Manifest:
    selectors: list[Manifest] = [{"matchLabels": {"app": app}} for app in sorted(policy.apps)]
    if policy.selects_all_clusters:
        selectors += [{**selector, **ANY_CLUSTER} for selector in selectors]
    listed = [{"fromEndpoints": [selector]} for selector in selectors]
    everyone: Manifest = {"fromEntities": ["all"]}
    port = {**HTTP, "rules": {"http": [{"method": "GET"}]}} if policy.allows_only_get else HTTP
    allowed = [everyone] if policy.is_deny_list else listed
    rules = {"ingress": [{**everyone, "toPorts": [FLOWS]}, *({**peer, "toPorts": [port]} for peer in allowed)]}
    if policy.is_deny_list and listed:
        rules["ingressDeny"] = [{**peer, "toPorts": [HTTP]} for peer in listed]
    return rules


def _egress(names: frozenset[str]) -> Manifest:
    return {
        "egress": [
            {"toEntities": ["all"], "toPorts": [DNS, FLOWS]},
            {"toEndpoints": [{}, ANY_CLUSTER]},
            {"toFQDNs": [{"matchName": name} for name in sorted(names)]},
        ]
    }

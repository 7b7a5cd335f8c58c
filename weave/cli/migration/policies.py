"""Find the network policies that weave enforces differently from Weave Net. No I/O."""

from collections.abc import Iterator, Sequence

from weave.kube.resource import Object, as_list, as_mapping, as_text, metadata


def describe_policy_changes(policy: Object) -> Iterator[str]:
    """Yield a line for each difference in the effect of a NetworkPolicy."""
    name = f"{metadata(policy).get('namespace')}/{metadata(policy).get('name')}"
    spec = as_mapping(policy.get("spec"))
    rules = _children([spec], "ingress", "egress")
    ports = _children(rules, "ports")
    if any(isinstance(port.get("port"), str) for port in ports):
        yield f"{name} begins to block: Weave Net ignores a policy with a named port"
    if any(":" in as_text(as_mapping(peer.get("ipBlock")).get("cidr")) for peer in _children(rules, "from", "to")):
        yield f"{name} may begin to block: Weave Net fails to load a policy with an IPv6 ipBlock"
    if "Egress" in as_list(spec.get("policyTypes")) and {} not in _children([spec], "egress"):
        yield f"{name} begins to block traffic to the pod's own node, unless a rule allows it"
    if any("endPort" in port for port in ports):
        yield f"{name} begins to allow a whole port range: Weave Net ignores endPort"


def _children(parents: Sequence[Object], *keys: str) -> list[Object]:
    return [as_mapping(child) for parent in parents for key in keys for child in as_list(parent.get(key))]

import json
from ipaddress import ip_network
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.unit.kube.names.corefiles import AKS, EDITED, EKS, K3S, KUBEADM, RKE2
from weave.kube.names.caddyfile import BadCorefile, parse_server_blocks
from weave.kube.names.corefile import (
    StubZone,
    add_stub_zone,
    imports_coredns_custom,
    remove_stub_zone,
    render_coredns_custom_file,
    reverse_zones,
)

GUIDE = Path(__file__).parents[4] / "docs" / "reference" / "kubernetes-options.md"
STUB = StubZone("weave.local", (ip_network("10.32.0.0/15"),), ("169.254.253.53", "169.254.253.54"))
FILES = {
    "kubeadm": KUBEADM,
    "k3s": K3S,
    "AKS": AKS,
    "RKE2": RKE2,
    "EKS": EKS,
    "edited": EDITED,
    "empty": "",
    "CRLF": KUBEADM.replace("\n", "\r\n"),
    "no last line end": KUBEADM.rstrip("\n"),
}
each_file = pytest.mark.parametrize("corefile", FILES.values(), ids=FILES.keys())

KUBEADM_SECTION = """\
# BEGIN weave: the agent of weave keeps these lines. DNS_STUB_ZONE=0 in weave-net-options removes them.
weave.local:53 {
    errors
    forward . 169.254.253.53 169.254.253.54 {
        policy sequential
        health_check 0.5s
    }
}
32.10.in-addr.arpa:53 33.10.in-addr.arpa:53 {
    errors
    kubernetes cluster.local in-addr.arpa ip6.arpa {
        ttl 30
        fallthrough
    }
    forward . 169.254.253.53 169.254.253.54 {
        policy sequential
        health_check 0.5s
    }
}
# END weave
"""


def test_stub_zone_comes_first() -> None:
    assert add_stub_zone(KUBEADM, STUB) == KUBEADM_SECTION + KUBEADM


@each_file
def test_everything_else_stays_and_removal_gives_the_original_back(corefile: str) -> None:
    changed = add_stub_zone(corefile, STUB)
    assert changed.endswith(corefile)
    assert changed != corefile
    assert remove_stub_zone(changed, STUB) == corefile


@each_file
def test_writing_twice_changes_nothing(corefile: str) -> None:
    changed = add_stub_zone(corefile, STUB)
    assert add_stub_zone(changed, STUB) == changed


@each_file
def test_generated_corefile_can_be_parsed(corefile: str) -> None:
    blocks = parse_server_blocks(add_stub_zone(corefile, STUB))
    assert blocks[0].zone_keys[0].startswith("weave.local:")
    assert len(blocks) == 2 + len(parse_server_blocks(corefile))


def test_line_ends_are_those_of_the_file() -> None:
    changed = add_stub_zone(KUBEADM.replace("\n", "\r\n"), STUB)
    assert changed.count("\n") == changed.count("\r\n")


def test_port_binding_and_domain_are_those_of_the_main_block() -> None:
    domain, reverse = parse_server_blocks(add_stub_zone(EDITED, STUB))[:2]
    assert domain.zone_keys == ("weave.local:1053",)
    assert ("bind", "10.96.0.10") in [directive.tokens for directive in domain.directives]
    [kubernetes] = [each for each in reverse.directives if each.tokens[0] == "kubernetes"]
    assert kubernetes.tokens == ("kubernetes", "prod.example", "in-addr.arpa", "ip6.arpa")
    assert kubernetes.options == (
        ("endpoint", "https://10.0.0.1:6443"),
        ("namespaces", "shop", "web"),
        ("fallthrough",),
    )


def test_changed_servers_replace_the_stub_zone() -> None:
    other = StubZone("names.example", STUB.pod_ranges, ("169.254.1.1",))
    assert add_stub_zone(add_stub_zone(KUBEADM, other), STUB) == add_stub_zone(KUBEADM, STUB)


def test_stub_zone_is_recognised_without_its_comments() -> None:
    migrated = "\n".join(line for line in add_stub_zone(KUBEADM, STUB).splitlines() if not line.startswith("#"))
    assert add_stub_zone(migrated, STUB).count("weave.local") == 1
    assert "weave.local" not in remove_stub_zone(migrated, STUB)


def test_stub_zone_is_recognised_without_the_end_marker() -> None:
    damaged = add_stub_zone(KUBEADM, STUB).replace("# END weave\n", "")
    assert add_stub_zone(damaged, STUB) == add_stub_zone(KUBEADM, STUB)


BY_HAND = "weave.local {\n  forward . 169.254.253.53\n}\n"


def test_zone_that_another_block_serves_is_skipped() -> None:
    changed = add_stub_zone(BY_HAND + KUBEADM, STUB)
    assert changed.endswith(BY_HAND + KUBEADM)
    assert changed.count("weave.local") == 1
    assert "33.10.in-addr.arpa:53 {" in changed


def test_a_zone_of_another_port_does_not_count() -> None:
    assert add_stub_zone(BY_HAND.replace("local", "local:5353") + KUBEADM, STUB).count("\nweave.local:53 {") == 1


def test_a_zone_in_an_imported_file_counts() -> None:
    assert "weave.local" not in add_stub_zone(KUBEADM, STUB, ["192.0.2.1 node1\n", BY_HAND])
    assert "weave.local" not in render_coredns_custom_file(K3S, STUB, [BY_HAND])


@pytest.mark.parametrize(("corefile", "expected"), [(K3S, True), (AKS, True), (KUBEADM, False), (EDITED, False)])
def test_custom_servers_are_imported_by_some(corefile: str, expected: bool) -> None:
    assert imports_coredns_custom(corefile) is expected


def test_custom_file_contains_only_the_stub_zone() -> None:
    assert render_coredns_custom_file(K3S, STUB) == KUBEADM_SECTION.replace("        ttl 30\n", "")


@pytest.mark.parametrize("corefile", [". \nforward . 1.1.1.1\n", ".:53 {\n  errors\n", "{\n}\n", ". {\n } }\n"])
def test_a_file_of_another_form_is_refused(corefile: str) -> None:
    with pytest.raises(BadCorefile):
        add_stub_zone(corefile, STUB)


def test_the_configuration_that_the_docs_give_for_eks_forwards_as_the_agent_does() -> None:
    """It is for the add-on of EKS, which does not bear changes by others."""
    [line] = [line for line in GUIDE.read_text().splitlines() if '{"corefile": ' in line]
    local, *others = parse_server_blocks(json.loads(line)["corefile"])
    [expected, *_] = parse_server_blocks(add_stub_zone("", STUB))
    assert (local.zone_keys, local.directives) == (expected.zone_keys, expected.directives)
    assert [block.zone_keys for block in others] == [(".:53",)]


PIECES = (
    ".:53",
    "weave.local",
    "a,",
    ",",
    "{",
    "}",
    "import",
    "x",
    '"',
    "#",
    "\n",
    "\r\n",
    " ",
    "kubernetes",
    "forward .",
)


@pytest.mark.slow
@given(st.lists(st.sampled_from(PIECES), max_size=30).map("".join))
def test_any_text_is_refused_or_round_trips(corefile: str) -> None:
    try:
        changed = add_stub_zone(corefile, STUB)
    except BadCorefile:
        return
    assert remove_stub_zone(changed, STUB) == corefile


@pytest.mark.parametrize(
    ("network", "zones"),
    [
        ("10.32.0.0/16", ["32.10.in-addr.arpa"]),
        ("10.32.0.0/15", ["32.10.in-addr.arpa", "33.10.in-addr.arpa"]),
        ("10.0.0.0/8", ["10.in-addr.arpa"]),
        ("192.168.4.0/23", ["4.168.192.in-addr.arpa", "5.168.192.in-addr.arpa"]),
        ("fd00:32::/31", ["2.3.0.0.0.0.d.f.ip6.arpa", "3.3.0.0.0.0.d.f.ip6.arpa"]),
    ],
)
def test_reverse_zones(network: str, zones: list[str]) -> None:
    assert reverse_zones(ip_network(network)) == zones


def test_a_named_cluster_also_forwards_clusterset_local_unless_the_corefile_serves_it():
    corefile = ".:53 {\n    kubernetes cluster.local\n}\n"
    stub = StubZone("weave.local", (), ("169.254.253.53",), forwards_clusterset_domain=True)
    assert "\nweave.local:53 clusterset.local:53 {\n" in add_stub_zone(corefile, stub)
    assert "\nweave.local:53 {\n" in add_stub_zone(f"clusterset.local:53 {{\n    whoami\n}}\n{corefile}", stub)

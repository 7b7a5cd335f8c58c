"""What is suggested for the applications in `examples` cuts nothing that they do."""

import re
from collections.abc import Iterator
from ipaddress import ip_address
from itertools import product
from pathlib import Path

import pytest
import yaml

from tests.unit.npc.flows import flows_between, owners_of
from tests.unit.npc.policy.test_examples import CLAIM, FOLDER
from weave.npc.explain.endpoints import parse_port
from weave.npc.explain.replay import replay_flows
from weave.npc.explain.suggestions.suggestion import suggest_policies
from weave.npc.explain.suggestions.suggestion_yaml import suggestion_yaml
from weave.npc.policy.evaluation.matrix import replace_policies
from weave.npc.policy.model import ClusterSnapshot, Pod
from weave.npc.policy.parsing.manifests import add_undeclared_namespaces, build_snapshot
from weave.npc.source.files import read_objects

Talk = tuple[str, str, str, int]
ROOT = Path(__file__).resolve().parents[4]
COMPOSED = [
    path
    for pattern in ("examples/*/compose.yaml", "tests/lab/runtimes/applications/*.yaml")
    for path in sorted(ROOT.glob(pattern))
    if path.parent.name not in ("containers", "proxy")  # the router and the proxy are no applications
]


def read(text: str) -> ClusterSnapshot:
    return add_undeclared_namespaces(
        build_snapshot([one.value for one in read_objects(text.encode(), is_json=False).objects.values()])
    )


def composed(path: Path, *, is_labelled: bool) -> tuple[ClusterSnapshot, set[Talk]]:
    """Return the containers of a compose file on two hosts, and which of them talk.

    The command of a service names those that it uses. In the examples, all use the web server.
    """
    services = yaml.safe_load(path.read_text(encoding="utf-8"))["services"]
    pods = {
        (name, host): Pod(
            "default",
            f"{path.stem}-{name}-{host}",
            {"app": name} if is_labelled else {},
            (ip_address(f"10.32.{host}.{number}"),),
            node=f"h{host}",
        )
        for number, name in enumerate(services, start=1)
        for host in (1, 2)
    }
    uses = {
        name: set(re.findall(r"[\w-]+", service["command"])) & services.keys() - {name}
        for name, service in services.items()
    }
    if not any(uses.values()):
        uses = {name: {"web"} - {name} for name in services}
    return add_undeclared_namespaces(build_snapshot(list(pods.values()))), {
        (str(pods[client, here].addresses[0]), str(pods[server, there].addresses[0]), "tcp", 80)
        for client, servers in uses.items()
        for server in servers
        for here, there in product((1, 2), repeat=2)
    }


def allowed() -> Iterator[tuple[str, set[Talk]]]:
    """Yield each example of a policy with the pods that may talk by it."""
    addresses = {str(key): str(pod.addresses[0]) for key, pod in world().pods.items()}
    for path in sorted(FOLDER.glob("*.yaml")):
        talks = {
            (addresses[source], addresses.get(destination, destination), *parse_port(port))
            for verdict, source, destination, port, *_ in CLAIM.findall(path.read_text(encoding="utf-8"))
            if verdict == "allowed"
            and source in addresses
            and "/" in port
            and (destination in addresses or destination[-1].isdigit())
        }
        if talks:
            yield (
                path.stem,
                {
                    (source, destination, protocol.value.lower(), number)
                    for source, destination, protocol, number in talks
                    if protocol and number
                },
            )


def world() -> ClusterSnapshot:
    return read((FOLDER / "world.yaml").read_text(encoding="utf-8"))


def cuts(cluster: ClusterSnapshot, talks: set[Talk]) -> object:
    flows, owners = flows_between(cluster, talks), owners_of(cluster)
    suggested = suggest_policies(cluster, flows, owners)
    found = replay_flows(cluster, replace_policies(cluster, read(suggestion_yaml(suggested, "8d"))), flows, owners)
    assert (bool(suggested.policies), found.evaluated_count) == (True, len(talks))
    return found.newly_denied


@pytest.mark.parametrize("is_labelled", [True, False], ids=["labels", "no labels"])
@pytest.mark.parametrize("path", COMPOSED, ids=lambda path: f"{path.parent.name}-{path.stem}")
def test_a_suggestion_for_a_composed_application_cuts_nothing(path: Path, is_labelled: bool) -> None:
    assert cuts(*composed(path, is_labelled=is_labelled)) == []


@pytest.mark.parametrize(("name", "talks"), list(allowed()))
def test_a_suggestion_for_what_an_example_allows_cuts_nothing(name: str, talks: set[Talk]) -> None:
    assert cuts(world(), talks) == [], name

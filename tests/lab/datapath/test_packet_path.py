"""The journeys of docs/dev/packet-path.md match `nft monitor trace`.

LAN: the switch's namespace is the external client and the external server
 ┌───────────────────┴───────────────────┐
h1: owns the VIPs, publishes port 80    h2: runs the HTTP proxy
app                                     web, blog, bank, api
"""

import os
import re
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from tests.lab.nft_trace import Tracer, Visit
from tests.lab.npc.test_policy_http import cilium, on_port
from tests.lab.policy import READY_S, controllers
from tests.lab.web import ASK, SERVE, program
from tests.lab.world import LAB, World
from weave.lab import kernel
from weave.lab.names import SWITCH, UNDERLAY, namespace, underlay_address
from weave.npc.http.namespace import PID

pytestmark = [*LAB, pytest.mark.exhaustive, pytest.mark.needs("haproxy")]
PAGE = (Path(__file__).parents[3] / "docs" / "dev" / "packet-path.md").read_text(encoding="utf-8")
EXTERNAL_IP, EGRESS_IP, LAN_IP = (str(UNDERLAY[number]) for number in (240, 241, 252))
CONTAINERS = {"app": "h1", "web": "h2", "blog": "h2", "bank": "h2", "api": "h2"}
STEP = re.compile(r"^\| (request|reply) \| (\w+) \| ([^|]+) \| `([^`]+)`[ †]+\|([^|]+)\|", re.MULTILINE)

Steps = list[tuple[str, Visit]]
"""Visits, each with the name of its network namespace."""


def read_journeys() -> dict[str, Steps]:
    """Return the rows that name a chain, for each journey of the page."""
    sections = PAGE.partition("\n## Journeys\n")[2].partition("\n## ")[0].split("\n### ")
    journeys = {
        section.partition("\n")[0]: [
            (netns, Visit(packet, hook, chain, set(re.findall(r"\w+", effects))))
            for packet, netns, hook, chain, effects in STEP.findall(section)
        ]
        for section in sections[1:]
    }
    journeys["Published port"] += [(netns, row) for netns, row in journeys["External IP"] if netns == "h2"]
    return journeys


def find_differences(documented: Steps, traced: Steps, common: list[Visit]) -> Iterator[str]:
    """Yield each row that the trace lacks in that order, and each traced effect that no row has.

    Order counts only within one namespace and direction. The effects of the `common` rows may occur in any journey.
    """
    remaining = defaultdict(lambda: iter(traced))
    for netns, row in documented:
        effects = {effect for name, visit in traced if (name, visit) == (netns, row) for effect in visit.effects}
        if (netns, row) not in remaining[netns, row.packet] or not row.effects <= effects:  # `in` consumes the iterator
            yield f"not traced in {netns}: {row}"
            del remaining[netns, row.packet]
    for netns, visit in traced:
        rows = [row for name, row in documented if (name, row) == (netns, visit)]
        rows += [row for row in common if (row.hook, row.chain) == (visit.hook, visit.chain)]
        if visit.effects.difference(*(row.effects for row in rows)):
            yield f"not documented in {netns}: {visit}"


@dataclass(frozen=True, slots=True)
class Journey:
    """A connection, the source IP that its server must see, and the namespaces on its path besides the hosts."""

    client: str
    destination: str
    source: str
    namespaces: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TracedLab:
    """The lab, its tracers by namespace, and its journeys by heading."""

    net: World
    tracers: dict[str, Tracer]
    journeys: dict[str, Journey]

    def trace(self, journey: Journey) -> tuple[str, Steps]:
        """Send one request; return the response, and the visits of the connection."""
        tracers = {name: self.tracers[name] for name in ("h1", "h2", *journey.namespaces)}
        with ExitStack() as stack:
            for tracer in tracers.values():
                stack.enter_context(tracer.recording())
            response = self.net.python(journey.client, ASK, journey.destination, "GET /")
        return response.strip(), [(name, visit) for name, tracer in tracers.items() for visit in tracer.visits()]


def deploy(net: World) -> dict[str, Journey]:
    """Create the containers, the services and the egress IP; return the journeys."""
    net.inside(SWITCH, "ip", "address", "add", f"{LAN_IP}/{UNDERLAY.prefixlen}", "dev", "br0")
    for host in ("h1", "h2"):
        net.weave(host, "expose")
    ips = {
        name: net.container(host, name, f"--label=app={name}", *(() if name == "blog" else ("--default-route",)))
        for name, host in CONTAINERS.items()
    }
    add = ("service", "add", "--check=none")  # health checks would be traced too
    shop = net.weave("h1", *add, "shop", "80", "--of=web", f"--external-ip={EXTERNAL_IP}", "--exclude-host=h2")
    net.weave("h1", *add, "posts", "80", "--of=blog", "--publish=h1")
    net.weave("h1", "egress", "add", EGRESS_IP, "--from=label:app=bank", "--exclude-host=h2")
    return {
        "Container": Journey("app", ips["web"], ips["app"], ("app", "web")),
        "Service": Journey("app", shop.split()[0], ips["app"], ("app", "web")),
        "External IP": Journey(SWITCH, EXTERNAL_IP, LAN_IP, ("web",)),
        "Published port": Journey(SWITCH, str(underlay_address(1)), LAN_IP, ("blog",)),
        "Egress IP": Journey("bank", LAN_IP, EGRESS_IP, ("bank",)),
        "HTTP rule": Journey("app", ips["api"], ips["app"], ("app", "proxy", "api")),
    }


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TracedLab]:
    with controllers("path", 2, tmp_path_factory.mktemp("policies")) as running, ExitStack() as servers:
        net = running.world
        journeys = deploy(net)
        for host, container in (("h2", "web"), ("h2", "blog"), ("h2", "api"), (SWITCH, "")):
            _, output = servers.enter_context(program(running, host, container, SERVE, os.devnull))
            assert output.readline() == "ready\n"
        running.set(
            cilium("app", egress=[{"toEndpoints": [{}]}]),
            cilium("api", ingress=[{"fromEndpoints": [{}], **on_port(80, {"method": "GET"})}]),
        )
        running.until("h2", lambda status: status["http"]["servers"], "does not filter requests")
        proxy_pid = int((running.socket("h2").with_suffix(".http") / PID).read_text())
        paths = {
            **{host: kernel.NETNS_DIR / namespace(net.lab.name, host) for host in ("h1", "h2")},
            **{name: kernel.NETNS_DIR / namespace(net.lab.name, host, name) for name, host in CONTAINERS.items()},
            "proxy": Path(f"/proc/{proxy_pid}/ns/net"),
        }
        logs = tmp_path_factory.mktemp("traces")
        tracers = {name: Tracer(path, logs / name) for name, path in paths.items()}
        for tracer in tracers.values():
            tracer.install()
        yield TracedLab(net, tracers, journeys)


def test_a_missing_row_another_order_and_another_effect_are_differences() -> None:
    dnat, reject = read_journeys()["Service"]
    snat = (dnat[0], replace(dnat[1], effects={"SNAT"}))
    assert not list(find_differences([dnat, reject], [dnat, reject], []))
    for rows in ([reject], [reject, dnat], [snat, reject], [dnat, reject, ("h1", reject[1])]):
        assert list(find_differences(rows, [dnat, reject], []))


def test_the_page_has_every_journey(lab: TracedLab) -> None:
    assert [heading for heading, rows in read_journeys().items() if rows] == list(lab.journeys)


@pytest.mark.parametrize("heading", read_journeys())
def test_a_journey_matches_its_trace(lab: TracedLab, heading: str) -> None:
    journey, page = lab.journeys[heading], read_journeys()
    common = [row for rows in page.values() for _, row in rows if f"`{row.chain}` †" in PAGE]

    def compare() -> list[str]:
        response, traced = lab.trace(journey)
        if not response.startswith(f"200 {journey.source} "):
            return [f"the server does not see {journey.source}: {response}"]
        return list(find_differences(page[heading], traced, common))

    # The routers load their tables in the background, so the first connection can precede a table.
    lab.net.until(compare, lambda differences: not differences, "the trace does not match the page", READY_S)

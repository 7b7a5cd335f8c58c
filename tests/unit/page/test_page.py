"""The web UI's routes: events, and the queries of the details panel."""

import base64
import hashlib
import json
import re
from contextlib import asynccontextmanager

import pytest
import trio

from tests.unit.api.fake import FakeControl, report
from tests.unit.api.harness import DEADLINE_S
from tests.unit.npc.flows import end, flow
from tests.unit.page.networks import Network, healthy
from weave.api.monitoring.flows import add_dns_names, merge_flows
from weave.errors import EnvironmentFailure
from weave.page import page_routes
from weave.page.document import bundle_es_modules
from weave.page.feed import to_compact_flows_report
from weave.page.overview import MAX_ROWS, OverviewRenderer
from weave.page.queries import CHECKS_PER_MINUTE
from weave.router.http_servers import page_source, serve


@asynccontextmanager
async def running_page(path, control=None):
    """Serve the API and the web page while the block runs."""
    control = control or FakeControl()
    async with trio.open_nursery() as nursery:
        await nursery.start(serve, control, path, page_routes(page_source(control)))
        yield
        nursery.cancel_scope.cancel()


class Answer:
    """An answer as it comes."""

    def __init__(self, stream):
        self.got = b""
        self._stream = stream

    async def until(self, holds):
        """Receive until something holds of everything that came; return that."""
        while not holds(self.got):
            self.got += await self._stream.receive_some()
        return self.got


@asynccontextmanager
async def asked(path, target, *headers, method="GET"):
    """Have a connection on which a request was answered; give the answer's head, and the answer."""
    async with await trio.open_unix_socket(path) as stream:
        lines = [f"{method} {target} HTTP/1.1", *(headers or ("Host: localhost:6782",)), "", ""]
        await stream.send_all("\r\n".join(lines).encode())
        answer = Answer(stream)
        head = (await answer.until(lambda got: b"\r\n\r\n" in got)).partition(b"\r\n\r\n")[0]
        yield head.decode(), answer


async def first_events(path, target="/events"):
    """Return the first event of each part."""
    event = re.compile(rb"event: (\w+)\ndata: (.*)\n\n")
    async with asked(path, target) as (head, answer):
        assert head.startswith("HTTP/1.1 200")
        got = await answer.until(lambda got: len(dict(event.findall(got))) == 3)
    return {name.decode(): json.loads(text) for name, text in event.findall(got)}


async def test_events_hold_the_whole_network(tmp_path):
    async with running_page(tmp_path / "s"):
        events = await first_events(tmp_path / "s")
        assert [host["Name"] for host in events["report"]["Hosts"]] == ["h1", "h2"]
        assert [(row["Host"], row["Name"], row["Addresses"]) for row in events["report"]["Containers"]] == [
            ("h2", "c2", ["10.40.0.1"]),
            ("h1", "c1", ["10.32.0.9", "10.32.0.10"]),
        ]
        assert [flow["Verdict"] for flow in events["flows"]["Flows"]] == ["denied", "allowed"]
        assert events["check"] == {
            "Verdict": {"State": "ok", "Text": "2 hosts"},
            "Findings": [],
            "Summary": "2 hosts",
            "HostGeneration": events["report"]["HostGeneration"],
        }


async def test_a_proxy_passes_events_on_at_once(tmp_path):
    """Buffering and compression are disabled, and the first byte is sent before any part is ready."""

    class SlowFlows:
        async def report(self, query):
            await trio.sleep_forever()

    class Slow(FakeControl):
        def report(self):
            raise EnvironmentFailure("not ready")

        async def check(self, source, destination, port):
            await trio.sleep_forever()

    async with (
        running_page(tmp_path / "s", control=Slow(flows=SlowFlows())),
        asked(tmp_path / "s", "/events") as (head, answer),
    ):
        assert "x-accel-buffering: no" in head.lower()
        assert "cache-control: no-store, no-transform" in head.lower()
        assert b":\n\n" in await answer.until(lambda got: b":\n\n" in got)


@pytest.mark.slow
async def test_of_many_containers_nothing_is_sent_again_because_a_round_trip_changed(tmp_path):
    control = FakeControl()
    link = control.the_report["Links"][0]

    async with running_page(tmp_path / "s", control=control), asked(tmp_path / "s", "/events") as (_, answer):
        await answer.until(lambda got: b"event: report" in got)
        link["Quality"] = {"RTTms": 66.5, "LossPercent": 0.0}
        got = await answer.until(lambda got: re.search(rb"event: hosts\ndata: .*\n\n", got))
        hosts = json.loads(re.search(rb"event: hosts\ndata: (.*)\n", got)[1])
        assert 66.5 in [host["RTTms"] for host in hosts]
        assert got.count(b"event: report") == 1
        control.the_report["Endpoints"] = control.the_report["Endpoints"][:1]
        await answer.until(lambda got: got.count(b"event: report") == 2)


def test_containers_are_filtered_only_after_a_change():
    class Counted(list):
        reads = 0

        def __iter__(self):
            self.reads += 1
            return super().__iter__()

    known = report()
    rows = known["Endpoints"] = Counted({**known["Endpoints"][0], "ContainerID": f"c{n}"} for n in range(6000))
    overview = OverviewRenderer(json.dumps)
    text, _ = overview.render(known)
    assert (len(json.loads(text)["Containers"]), json.loads(text)["ContainersInAll"]) == (MAX_ROWS, 6000)
    reads = rows.reads
    assert overview.render(known)[0] is text
    assert rows.reads == reads


async def test_a_failed_section_shows_the_reason(tmp_path):
    class Broken:
        async def report(self, query):
            raise EnvironmentFailure("the kernel counts nothing")

    async with running_page(tmp_path / "s", control=FakeControl(flows=Broken())):
        assert (await first_events(tmp_path / "s"))["flows"] == {"Error": "the kernel counts nothing"}


def test_an_open_page_does_not_keep_the_router_from_ending(tmp_path):
    async def main():
        control = FakeControl()
        async with trio.open_nursery() as nursery:
            await nursery.start(serve, control, tmp_path / "s", page_routes(page_source(control)))
            async with asked(tmp_path / "s", "/events") as (_, answer):
                nursery.cancel_scope.cancel()
                with trio.CancelScope(shield=True), trio.fail_after(DEADLINE_S):
                    await answer.until(lambda got: got.endswith(b"0\r\n\r\n"))

    trio.run(main)


async def test_only_the_pages_own_script_and_style_run(tmp_path):
    async with running_page(tmp_path / "s"), asked(tmp_path / "s", "/") as (head, answer):
        got = await answer.until(lambda got: b"</script>" in got)
        policy = re.search(r"content-security-policy: (.*)\r\n", head, re.IGNORECASE)[1]
        assert policy.startswith("default-src 'none'; connect-src 'self'")
        for tag in ("style", "script"):
            text = re.search(rf"<{tag}>(.*?)</{tag}>".encode(), got, re.DOTALL)[1]
            digest = base64.b64encode(hashlib.sha256(text).digest()).decode()
            assert f"{tag}-src 'sha256-{digest}'" in policy
        assert b"http://" not in got.replace(b"http://www.w3.org/2000/svg", b"")
        assert b"https://" not in got


def test_bundled_modules_run_after_their_imports():
    script = bundle_es_modules(
        {"a": 'import {\n  one,\n} from "./b.js";\nexport function two() {}\n', "b": "export const one = 1;\n"}
    )
    assert script.splitlines()[1:] == [
        "const $b = (() => {",
        "const one = 1;",
        "return { one };",
        "})();",
        "const $a = (() => {",
        "const {",
        "  one,",
        "} = $b;",
        "function two() {}",
        "return { two };",
        "})();",
    ]


def test_containers_have_their_workload_and_network():
    net = Network(1)
    net.add("web", 2, {})
    net.the_report["Endpoints"][1]["Addresses"] = ["10.40.1.7/24"]
    rows = json.loads(OverviewRenderer(json.dumps).render(net.the_report, net.networks.network_reports())[0])[
        "Containers"
    ]
    assert [row["Network"] for row in rows] == ["10.32.0.0/12", "shop_default"]
    assert (rows[0]["Title"], rows[0]["Workload"]) == ("web-1", "web")


async def test_pairs_name_the_workloads_of_removed_containers(tmp_path):
    net = Network(1)
    net.connect(net.add("job", 1), net.add("db", 1), 5432)
    del net.the_report["Endpoints"][0]
    async with running_page(tmp_path / "s", control=net):
        pairs = (await first_events(tmp_path / "s", "/events?pairs"))["pairs"]
    assert pairs["Pairs"] == [["10.32.0.1", "10.32.0.2", "tcp", 5432, 12, 50_000, 1, False, "", "h1", False]]
    assert pairs["Ends"]["10.32.0.1"]["Workload"] == "job"


@pytest.mark.parametrize(("other_names", "title"), [(["a.example"], "a.example"), ([], "192.0.2.1")])
def test_pairs_name_a_server_only_if_all_its_clients_agree(other_names: list[str], title: str) -> None:
    db, web, server = end("10.32.0.1"), end("10.32.0.2"), end("192.0.2.1")
    flows = [add_dns_names(flow(db, server), other_names), add_dns_names(flow(web, server), ["a.example"])]
    pairs = to_compact_flows_report(merge_flows(flows, {}, 0), OverviewRenderer(json.dumps))
    assert pairs["Ends"]["192.0.2.1"]["Name"] == title


OWN_PAGE = ("Host: localhost:6782", "X-Weave-UI: 1")
CHECK = "/ui/check?from=10.32.0.1&to=10.32.0.2&port=tcp/80"


async def status_of(path, target, *headers, method="POST"):
    async with asked(path, target, *headers, method=method) as (head, _):
        return int(head.split()[1])


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        (OWN_PAGE, 200),
        ([*OWN_PAGE, "Sec-Fetch-Site: same-origin"], 200),
        (["Host: localhost:6782"], 403),
        ([*OWN_PAGE, "Sec-Fetch-Site: cross-site"], 403),
        ([*OWN_PAGE, "Sec-Fetch-Site: same-site"], 403),
    ],
)
async def test_only_the_web_ui_may_send_queries(tmp_path, headers, status):
    net = healthy()
    async with running_page(tmp_path / "s", net):
        assert await status_of(tmp_path / "s", CHECK, *headers) == status
        assert await status_of(tmp_path / "s", "/ui/policies?address=10.32.0.1", *headers, method="GET") == status
    assert net.checks == [("10.32.0.1", "10.32.0.2", "tcp/80", False)] * (status == 200)


@pytest.mark.parametrize(
    ("method", "query", "status"),
    [
        ("POST", "from=10.32.0.1&to=10.40.0.1", 200),
        ("POST", "from=10.32.0.1&to=192.0.2.2", 400),
        ("POST", "from=10.32.0.1&to=outside.example", 400),
        ("POST", "from=host&to=10.32.0.1", 400),
        ("POST", "", 400),
        ("POST", f"from=10.32.0.1&to=10.32.0.2&port={'9' * 65}", 400),
        ("GET", "from=10.32.0.1&to=10.32.0.2", 405),
        ("OPTIONS", "from=10.32.0.1&to=10.32.0.2", 405),
    ],
)
async def test_a_check_probes_only_containers_and_services(tmp_path, method, query, status):
    net = healthy()
    async with running_page(tmp_path / "s", control=net):
        assert await status_of(tmp_path / "s", f"/ui/check?{query}", *OWN_PAGE, method=method) == status
    assert len(net.checks) == (status == 200)


async def test_checks_are_rate_limited(tmp_path):
    async with running_page(tmp_path / "s", control=healthy()):
        statuses = [await status_of(tmp_path / "s", CHECK, *OWN_PAGE) for _ in range(CHECKS_PER_MINUTE + 1)]
    assert statuses == [200] * CHECKS_PER_MINUTE + [429]


def test_each_container_is_on_one_of_the_hosts_that_share_a_nickname():
    shared = report()
    for row in (shared["Router"], *shared["Router"]["Peers"], *shared["Endpoints"]):
        row["NickName"] = "pi"
    overview = json.loads(OverviewRenderer(json.dumps).render(shared)[0])
    hosts = {host["Name"] for host in overview["Hosts"]}
    assert len(hosts) == len(shared["Router"]["Peers"]) > 1
    assert overview["Containers"]
    assert {row["Host"] for row in (*overview["Containers"], *overview["Names"])} <= hosts

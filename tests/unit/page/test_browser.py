"""The web UI in headless Chromium, with generated networks."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest
import trio

from tests.lab.browser import Page, browser
from tests.unit.diagnosis.builders import check_report, finding
from tests.unit.diagnosis.hosts import HOST1, HOST3
from tests.unit.page.networks import NETWORKS, Network, crowded, denied, healthy, probes, served
from weave.api import codes
from weave.diagnosis.judge.verdict import build_report
from weave.diagnosis.observations import NetworkObservations
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE

pytestmark = pytest.mark.needs("chromium")
MARKUP = "<img/src=x/onerror=document.title=666>"
FIRST_SCREEN = """(() => {
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT), range = new Range();
  let text = "";
  while (walker.nextNode()) {
    range.selectNode(walker.currentNode);
    const {width, right, bottom} = range.getBoundingClientRect();
    if (width && right <= innerWidth && bottom <= innerHeight) text += walker.currentNode.data;
  }
  return document.documentElement.scrollWidth > innerWidth ? "the page scrolls sideways" : text;
})()"""
COLLISIONS = """(() => {
  const rectangles = selector => [...document.querySelectorAll(selector)].map(element =>
    Object.assign(element.getBoundingClientRect(), {name: element.textContent}));
  const overlaps = all => all.flatMap((a, index) => all.slice(index + 1)
    .filter(b => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom)
    .map(b => `${a.name} overlaps ${b.name}`));
  const boxes = rectangles(".node"), svg = document.querySelector("#map svg"), origin = svg.getBoundingClientRect();
  const zoom = origin.width / svg.getAttribute("width");
  const found = [...overlaps(boxes), ...overlaps(rectangles(".node b, .node small, .node .port"))];
  // getPointAtLength is too slow for thousands of points, so this samples the segments of each path itself.
  for (const path of document.querySelectorAll(".edge .line")) {
    let x, y;
    for (const [, command, text] of path.getAttribute("d").matchAll(/([A-Za-z])([^A-Za-z]*)/g)) {
      const numbers = text.split(" ").map(Number);
      const [x1, y1, x2, y2, x3, y3] = {M: () => [...numbers, ...numbers, ...numbers], C: () => numbers,
        H: () => [x, y, numbers[0], y, numbers[0], y], V: () => [x, y, x, numbers[0], x, numbers[0]]}[command]();
      for (let t = 0.02; command !== "M" && t < 1; t += 0.04) {
        const at = (a, b, c, d) => (1 - t) ** 3 * a + 3 * (1 - t) * t * ((1 - t) * b + t * c) + t ** 3 * d;
        const [px, py] = [origin.left + zoom * at(x, x1, x2, x3), origin.top + zoom * at(y, y1, y2, y3)];
        const box = boxes.find(box => px > box.left && px < box.right && py > box.top && py < box.bottom);
        if (box) found.push(`${path.parentNode.textContent} crosses ${box.name}`);
      }
      [x, y] = [x3, y3];
    }
  }
  return [...new Set(found)];
})()"""
SHORTENED = """[...document.querySelectorAll(".node b span, .node small")]
  .filter(text => text.scrollWidth > text.clientWidth).map(text => text.textContent)"""
POSITIONS = """Object.fromEntries([...document.querySelectorAll(".node")].map(node =>
  [node.dataset.key, [node.getBoundingClientRect().left, node.getBoundingClientRect().top]]))"""


@pytest.fixture(scope="module")
def page() -> Iterator[Page]:
    with browser() as opened:
        yield opened


@contextmanager
def showing(page: Page, net: Network) -> Iterator[None]:
    """Open the web UI of a network, and wait until its verdict and its flows have arrived."""
    with served(net) as url:
        page.open(url)
        page.screen(1440, 900)
        page.until("document.querySelector('.verdict:not(.quiet)')")
        page.until(f"document.querySelector('.tile:last-child b').textContent === '{len(net.flows.reply['Flows']):,}'")
        yield


@pytest.mark.parametrize(
    ("network", "state", "cause"),
    [
        ("healthy", "The network is healthy", "Checked 3 hosts, 40 containers"),
        ("host-down", "1 problem", "The router of h3 cannot be reached"),
        ("denied", "Denied cron → db on tcp/5432", "denied by policy default/db-clients"),
        ("no-backends", "1 warning", "The service payments has no backends"),
        ("large", "The network is healthy", "Checked 10 hosts, 300 containers"),
    ],
)
def test_the_first_screen_shows_state_and_cause_and_the_map_has_no_collisions(page, network, state, cause):
    with showing(page, NETWORKS[network]()):
        page.shows(cause)
        for size in ((390, 844), (1440, 900)):
            page.screen(*size)
            text = page.run(FIRST_SCREEN)
            assert state in text
            assert cause in text
        for unfolded in ("", "workload:db"):
            page.go(view="map", open=unfolded)
            assert len(page.texts(".edge")) >= 13
            assert page.run(COLLISIONS) == []
        assert "db-1" in page.texts(".node b")


def test_the_overview_does_not_hide_a_new_service_without_backends_or_the_source_of_an_rtt(page):
    net = Network(3)
    net.serve("payments", "443/tcp", [])
    net.the_report["Services"][0]["SecondsDown"] = 1
    net.the_report["Links"][0] |= {"Mode": "vxlan", "Quality": None}
    net.the_report["Router"]["Connections"].append(
        {
            "Address": "192.0.2.2:6783",
            "State": "established",
            "Info": "",
            "Outbound": True,
            "Name": "h2",
            "NickName": "h2",
            "Attrs": {"rtt_ms": 12},
        }
    )
    with showing(page, net):
        assert page.texts(".headline h2") == ["The network is healthy"], "as `weave check` says for the first 30 s"
        assert page.texts(".tile .badge.quiet") == ["1 down"]
        assert page.texts(".host .hint")[1:] == [
            "Not encrypted · vxlan · control connection RTT 12\xa0ms",
            "Encrypted · vxlan+wireguard · RTT 0.6\xa0ms",
        ]


def test_a_backend_in_two_networks_counts_once(page):
    net = Network(3)
    net.serve("nas", "445/tcp", [])
    backend = {"ContainerID": "c1", "NickName": "h1", "State": "up", "Reason": "", "SeesClients": False}
    net.the_report["Services"][0]["Backends"] = [
        {**backend, "Address": f"{subnet}.2", "ServiceIP": f"{subnet}.1"} for subnet in ("10.40.0", "10.42.7")
    ]
    with showing(page, net):
        page.go(view="services")
        page.shows("1 of 1 backends up")


def test_the_fix_for_an_unreachable_host_does_not_name_the_local_host(page):
    with showing(page, NETWORKS["host-down"]()):
        page.shows("Fix: check that the host is up")
        assert "on h1" not in "".join(page.texts(".finding"))


def test_a_cause_is_one_card_with_its_symptoms(page):
    net = NETWORKS["host-down"]()
    down = [kind.finding(HOST1, other_host=HOST3, peer="h3") for kind in (codes.PEER_DOWN, codes.PEER_UNREACHABLE)]

    async def check(*_arguments, repair=True):
        return build_report(NetworkObservations(down, [HOST1]))

    net.check = check
    with showing(page, net):
        page.shows("Symptom: the router of h3 cannot be reached")
        assert len(page.texts(".finding")) == 1


def test_a_large_network_is_limited_on_the_map_and_complete_in_the_tables(page):
    with showing(page, crowded(hosts=100, workloads=300, replicas=10, pairs=5000)):
        page.go(view="map")
        page.shows("did not fit on the map")
        assert "did not fit on the map" in page.run(FIRST_SCREEN)
        assert len(page.texts(".edge.denied")) == 500 // 41
        assert page.run(COLLISIONS) == []
        page.go(view="containers", page="60")
        assert page.cells()[-1][0] == "app299x-10"
        page.go(view="connections")
        page.shows("5,000 recent connections")


def test_the_map_shows_long_names_in_full_with_their_hosts(page):
    with showing(page, NETWORKS["home-lab"]()):
        page.go(view="map")
        notes = dict(zip(page.texts(".node b"), page.texts(".node small"), strict=True))
        assert notes["proxy/traefik"] == "2 on homeserver-1, homeserver-2"
        assert notes["immich/immich-machine-learning"] == "on homeserver-1"
        assert page.run(SHORTENED) == []
        assert page.run("map.scrollWidth <= map.clientWidth")
        assert page.run(COLLISIONS) == []


def test_a_small_map_grows_and_the_details_panel_hides_no_box(page):
    with showing(page, denied()):
        page.go(view="map", q="mail")
        assert page.run("document.querySelector('.node').getBoundingClientRect().width") > 200
        assert page.run("map.clientHeight > innerHeight / 2")
        page.go(view="map", select="workload:db")
        assert page.run("map.scrollWidth <= map.clientWidth")
        assert page.run(COLLISIONS) == []


def test_a_denied_probe_is_only_a_marked_row_among_the_connections(page):
    net = Network(1)
    web, db = net.add("web", 1), net.add("db", 1)
    net.connect(web, db, 80)
    with showing(page, net):
        [allowed] = net.flows.reply["Flows"]
        probe = {**allowed, "Port": 5432, "Verdict": "denied", "Policy": "x/db (ingress)", "Probe": True}
        net.flows.reply["Flows"] = [allowed, probe]
        page.go(view="connections")
        page.shows("Probe of weave check, denied by x/db (ingress)")
        for view in ("connections", "map", ""):
            page.go(view=view)
            assert page.texts("#view .badge.bad, .edge.denied") == []


def test_on_a_phone_the_map_is_as_wide_as_the_screen(page):
    with showing(page, denied()):
        page.screen(390, 844)
        page.go(view="map")
        assert len(page.texts(".node")) >= 11
        assert page.run("map.scrollWidth <= map.clientWidth && document.documentElement.scrollWidth <= innerWidth")
        assert page.run(COLLISIONS) == []


def test_a_container_with_two_interfaces_counts_once_and_a_down_host_shows_since_when(page):
    net = Network(3)
    net.add("web", 1)
    [first] = net.the_report["Endpoints"]
    net.the_report["Endpoints"] = [first, {**first, "Interface": "ethwe1", "Addresses": ["10.33.0.1/24"]}]
    net.fail("h3")
    net.the_report["Router"]["SecondsUnreachable"] = {"h3": 3 * 86400}
    with showing(page, net):
        assert page.texts(".tile b")[1] == "1"
        assert page.texts(".host.bad .hint")[0].startswith("Router is not reachable since ")
        page.go(view="containers")
        assert [row[3].count(",") for row in page.cells()] == [1]
        assert page.texts("th") == ["Container", "Workload", "Network", "Address", "Host"], "no empty Project column"


def test_an_update_moves_no_box(page):
    net = healthy()
    with showing(page, net):
        page.go(view="map")
        before = page.run(POSITIONS)
        audit = net.add("audit", 1)
        page.shows("audit", ".chips")
        # The layout depends on the order of the updates, so the test waits for each update.
        net.connect([net.ends["web-1"]], audit, 514)
        page.shows("tcp/514", "#map")
        net.connect(audit, [net.ends["db-1"]], 5432, policy="default/db (ingress)")
        page.shows("tcp/5432 denied", "#map")
        net.connect([net.ends["db-1"]], [net.ends["web-1"]], 9000, 10**9)
        page.shows("tcp/9000", "#map")
        assert page.run(POSITIONS).items() > before.items()
        assert page.run(COLLISIONS) == []


def test_masqueraded_external_clients_enter_at_the_external_ip(page):
    net = Network(2)
    web = net.add("web", 1)
    net.serve("shop", "80/tcp", web, "192.0.2.200")
    owner = {"Name": "h2", "Address": "10.40.0.9", "NickName": "h2", "ContainerID": "weave:expose"}
    net.connect([owner], web, 80, None)
    with showing(page, net):
        page.go(view="map")
        assert page.texts(".edge:not(.idle)") == ["shop → web, tcp/80", "192.0.2.200 → shop, tcp/80"]


def test_tables_are_sorted_searched_and_stable(page):
    net = healthy()
    with showing(page, net):
        page.go(view="connections")
        page.click("th button", "Traffic")
        assert page.cells()[0][2::3] == ["tcp/5432", "2.0 MB"]
        page.run("document.querySelector('tbody a').focus(); window.focused = document.activeElement")
        order = [row[:3] for row in page.cells()]
        net.flows.reply["Flows"] = [{**flow, "Bytes": 10**9 * flow["Port"]} for flow in net.flows.reply["Flows"]]
        page.shows("TB", "tbody")
        assert [row[:3] for row in page.cells()] == order
        assert page.run("focused === document.activeElement")
        page.run("search.value = 'MAIL'; search.dispatchEvent(new Event('input'))")
        assert page.run("location.hash") == "#view=connections&sort=-Traffic&q=MAIL"
        assert {row[1] for row in page.cells()} == {"mail-1"}
        page.click("#tabs a", "Names")
        page.shows("1 DNS record matching")
        page.go(view="map", q="mail")
        assert page.texts(".node b") == ["worker", "mail"]
        page.go(view="map", q="shop")
        assert page.texts(".node b")[:4] == ["External clients", "192.0.2.200", "shop", "web"]
        assert page.texts(".edge.idle") == []


def test_the_details_show_policies_commands_and_where_probes_stopped(page):
    net = denied()
    client, server = net.ends["cron-1"]["Address"], net.ends["db-2"]["Address"]
    with showing(page, net):
        page.go(view="map", select=f"container:{server}")
        page.shows("default/db", "#details [aria-label=Policies]")
        assert page.run("document.activeElement.id") == "details"
        page.click(".edge.denied")
        page.shows("cron → db", "#details-title")
        assert page.texts("#details .command code") == [
            f"weave policy trace {client} {server} tcp/5432",
            "weave policy allow cron db tcp/5432",
        ]
        page.click("button", "Run check")
        page.shows("0 of 3 probes answered")
        assert page.texts(".hops li")[3] == "The probes stopped here"
        assert net.checks == [(client, server, "tcp/5432", False)]
        page.run("dispatchEvent(new KeyboardEvent('keydown', {key: 'Escape'}))")
        assert page.run("[details.hidden, location.hash]") == [True, "#view=map"]


def test_denied_http_requests_are_listed_and_only_harmless_paths_reach_a_command(page):
    net = Network(1)
    clients, api = net.add("agent", 3), net.add("api", 1)
    for client, request in zip(clients, ("(egress): POST /a/1", "(ingress): GET /$(id)", "(egress)"), strict=True):
        net.connect([client], api, 80, policy=f"x/api {request}")
    net.flows.reply["Requests"] = [{"Policy": "x/api", "Host": "h1", "Allowed": 7, "Refused": 1}]
    with showing(page, net):
        for client, request in zip(clients, (" POST /a/1", "", ""), strict=True):
            page.go(view="connections", select=f"container:{client['Address']}", to="workload:api")
            assert page.texts(".command code")[0] == f"weave policy trace {client['Address']} 10.32.0.4 tcp/80{request}"
        assert "x/api (egress): POST /a/1" in page.cells()[0][3]
        assert page.cells("section table") == [["x/api", "h1", "7", "1"]]


def test_markup_is_text_in_every_view(page):
    net = Network(2, prefix=MARKUP)
    ends = net.add(MARKUP, 2, {"app": MARKUP, MARKUP: MARKUP})
    net.serve(MARKUP, "80/tcp", ends, "192.0.2.200")
    net.connect(ends, net.add("db", 1), 80, policy=f"x/db (ingress): GET /{MARKUP}")
    net.fail(net.host_addresses[1])
    views = [{"view": view} for view in ("", "map", "containers", "services", "sites", "connections", "names")]
    selections = [
        {"select": key}
        for key in (
            f"workload:{MARKUP}",
            f"service:{MARKUP}",
            f"host:{net.host_addresses[0]}",
            "container:10.32.0.1",
            "vip:192.0.2.200",
            MARKUP,
        )
    ]
    with showing(page, net):
        for parameters in (
            *views,
            {"view": "names", "q": MARKUP},
            *selections,
            {"select": f"workload:{MARKUP}", "to": "workload:db"},
        ):
            page.go(**parameters)
            assert MARKUP in page.texts("#details" if "select" in parameters else "#view")[0], parameters
            assert page.run("[document.images.length, document.title]") == [0, f"weave on {MARKUP}1"]


def test_the_page_asks_for_the_token_and_reports_a_lost_router(page):
    with served(healthy()) as url:
        page.open(url.partition("#")[0])
        page.shows("Enter the access token")
        for token, result in (("0123…", "rejected this token"), (url, "The network is healthy")):
            page.run(f"token.value = '{token}'; login.requestSubmit()")
            page.shows(result)
    page.shows("The data below is stale")
    assert page.texts("#verdict") == ["Disconnected"]
    assert page.run("document.body.innerText").count("the router does not answer. Run weave check on its host") == 1


def test_the_token_leaves_the_url_also_if_it_is_pasted_into_an_open_page(page):
    with served(healthy()) as url:
        page.open(url.partition("#")[0])
        page.shows("Enter the access token")
        page.run(f"location.href = '{url}'")
        page.shows("The network is healthy")
        assert page.run("location.hash") == ""


def check_path(page: Page, net: Network, findings, packets) -> str:
    """Run a check from cron to db that has this result, and return its text."""

    async def check(source, destination, port, *, repair=True):
        paths = [{"Trace": {"To": {"Address": destination}}, "Packets": packets}]
        return check_report(findings, hosts=["h1"], summary="cron and db", paths=paths)

    net.check = check
    page.go(select="workload:cron", to="workload:db")
    page.click("button", "Run check")
    page.until("document.querySelector('#check-result .badge')")
    return page.texts("#check-result")[0]


def type_into(page: Page, selector: str, text: str) -> None:
    field = f"document.querySelector('{selector}')"
    page.run(f"{field}.value = '{text}'; {field}.dispatchEvent(new Event('input'))")


def test_a_passed_check_shows_no_failed_ping(page):
    lost = [{"Host": "h1", "Place": "veth", "There": 0, "Back": 0}]
    with showing(page, net := denied()):
        text = check_path(page, net, [], [probes("tcp/5432", 3, "reached db"), probes("icmp", 0, "lost", lost)])
        assert (text.startswith("Passed"), "3 of 3 probes answered" in text) == (True, True)
        assert ("icmp" in text, page.texts("#check-result .bad")) == (False, [])


def test_a_check_shows_the_result_of_each_port(page):
    packets = [probes("tcp/80", 3, "db refused the connections"), probes("tcp/9187", 0, "lost on h2")]
    with showing(page, net := denied()):
        text = check_path(page, net, [finding("broken", "policy", "h2", "denied")], packets)
        assert all(row["Verdict"]["Text"] in text for row in packets)


def test_a_check_that_sent_no_probe_is_not_checked(page):
    with showing(page, net := denied()):
        text = check_path(page, net, [finding("doubt", "router", "h1", "the router does not answer")], [])
        assert text.startswith("Not checked")


def test_a_result_disappears_with_its_input(page):
    with showing(page, net := denied()):
        for field in ("from", "to", "port"):
            check_path(page, net, [], [])
            type_into(page, f"[name={field}]", "db-1")
            assert page.texts("#check-result .badge") == []
        check_path(page, net, [], [])
        page.go()
        page.go(select="workload:cron", to="workload:db")
        assert page.texts("#check-result .badge") == []


def test_a_check_is_never_shown_beside_newer_hosts(page):
    net, may_finish = healthy(), threading.Event()
    check = net.check

    async def slow_check(*arguments):
        await trio.to_thread.run_sync(may_finish.wait, abandon_on_cancel=True)
        return await check(*arguments)

    with showing(page, net):
        net.check = slow_check
        net.fail("h3")
        try:
            page.shows("Down", ".hosts")
            assert page.texts(".headline > *") == ["Checking all hosts…", "Host h3 is not reachable from h1."]
        finally:
            may_finish.set()
        page.shows("1 problem")


def test_containers_are_found_on_the_overview_and_by_their_dns_names(page):
    with showing(page, net := denied()):
        type_into(page, "#search", "db")
        assert {"db-1", "db-2"} <= {row[0] for row in page.cells()}
        assert "No host" not in page.texts("#view")[0]
        page.go(view="containers", q="db-1.weave.local")
        assert [row[0] for row in page.cells()] == ["db-1"]
        page.go(select="workload:cron", to="workload:db")
        type_into(page, "[name=to]", "db-1.weave.local")
        page.click("button", "Run check")
        page.shows("probes answered")
        assert net.checks[0][1] == net.ends["db-1"]["Address"]


@pytest.mark.parametrize("modifiers", [0, 8], ids=["Tab", "Shift+Tab"])
def test_on_a_phone_the_focus_stays_in_the_panel(page, modifiers):
    with showing(page, denied()):
        page.screen(390, 844)
        page.go(select="workload:cron", to="workload:db")
        visited = set()
        for _ in range(15):
            page.call("Input.dispatchKeyEvent", type="keyDown", key="Tab", windowsVirtualKeyCode=9, modifiers=modifiers)
            assert page.run("details.contains(document.activeElement)")
            visited.add(page.run("document.activeElement.outerHTML"))
        assert len(visited) == len(page.texts("#details :is(a, button, input)"))


def list_commands(page: Page) -> list[str]:
    return page.texts("[aria-label=Commands] .command code")


@pytest.mark.parametrize("is_compose", [True, False])
def test_the_advice_for_a_label_is_an_entry_that_the_label_can_have(page, is_compose):
    net = Network(1)
    labels = {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: "job"} if is_compose else None
    job = net.add("job", 1, labels)
    net.connect(job, net.add("db", 1), 5432, policy="shop/label:db (ingress)")
    with showing(page, net):
        page.go(select=f"container:{job[0]['Address']}", to="workload:db")
        page.shows("the label weave.allow of db" if is_compose else "Run job with Compose")
        assert list_commands(page)[1:] == (["shop/job:5432"] if is_compose else [])


def test_the_commands_are_for_the_port_of_the_opened_row(page):
    net = Network(1)
    job, db = net.add("job", 1), net.add("db", 1)
    for port in (5432, 6379):
        net.connect(job, db, port, policy="default/db (ingress)")
    with showing(page, net):
        for port in ("tcp/6379", "tcp/5432"):
            page.go(view="connections", q=port)
            page.click("tbody a", "Details")
            page.shows(f"weave policy allow job db {port}")
            assert list_commands(page)[0].endswith(port)
            assert page.run("document.querySelector('[name=port]').value") == port


def test_no_rule_is_offered_for_containers_that_no_label_identifies(page):
    net = Network(1)
    net.connect(net.add("backup", 2, {"team": "data"}), net.add("db", 1), 5432, policy="default/db (ingress)")
    with showing(page, net):
        page.go(select="workload:backup", to="workload:db")
        page.shows("No policy can select only backup")
        assert not any("allow" in command for command in list_commands(page))


def test_the_denial_of_a_removed_container_does_not_pass_to_the_next_owner_of_its_ip(page):
    net = Network(1)
    [successor] = net.add("web", 1)
    removed = {**successor, "Name": "oneoff", "ContainerID": "f" * 64}
    net.connect([removed], net.add("db", 1), 5432, policy="default/db (ingress)")
    with showing(page, net):
        page.go(view="connections")
        assert page.cells()[0][0] == "oneoff"
        page.click("tbody a", "Details")
        page.shows("oneoff no longer runs")
        assert list_commands(page) == []


def test_a_port_appears_once_although_its_policies_have_changed(page):
    net = Network(1)
    jobs, db = net.add("job", 2), net.add("db", 1)
    for job, policy in zip(jobs, ("default/db", "default/all, default/db"), strict=True):
        net.connect([job], db, 5432, policy=f"{policy} (ingress)")
    with showing(page, net):
        page.go(select="workload:job", to="workload:db")
        assert len(page.texts("[aria-label=Ports] li")) == 1


def test_the_form_accepts_a_workload(page):
    with showing(page, net := denied()):
        page.go(select="workload:cron", to="workload:db")
        type_into(page, "[name=to]", "cache")
        page.click("button", "Run check")
        page.shows("probes answered")
        assert net.checks[0][1] == net.ends["cache-1"]["Address"]


def test_a_denied_check_begins_with_its_cause(page):
    with showing(page, net := denied()):
        cause = replace(finding("broken", "policy", "h1", "tcp/5432: egress is denied"), code="policy-denies-egress")
        hops = [{"Host": "h1", "Place": "veth", "There": 3, "Back": 0}]
        text = check_path(page, net, [cause], [probes("tcp/5432", 0, "the packets were lost", hops)])
        assert text.rindex("egress is denied") < text.index("probes answered")
        assert page.texts(".hops .bad") == ["Network policy dropped the probes"]


def test_the_containers_of_a_host_without_its_router_are_not_unreachable(page):
    net = healthy()
    net.fail("h3")
    net.the_report["Router"]["Peers"][2]["CarriesTraffic"] = True
    with showing(page, net):
        page.shows("Router down", ".hosts")
        page.go(view="map")
        assert "unreachable" not in page.texts("#map")[0]


def test_the_text_of_the_map_stays_legible_beside_the_panel(page):
    net = denied()
    net.connect(net.add("a-workload-with-a-remarkably-long-name-of-its-own", 1), [net.ends["web-1"]], 80)
    with showing(page, net):
        page.screen(1280, 800)
        page.go(view="map", select="workload:db")
        svg = "document.querySelector('#map svg')"
        assert page.run(f"{svg}.getBoundingClientRect().width / {svg}.getAttribute('width')") > 0.84

"""Every operation, asked of the application itself."""

from typing import Any

import pytest
import trio
import trio.testing

from tests.unit.api.fake import C1, OPERATIONS, FakeControl, report
from tests.unit.api.harness import ask, ask_app
from weave.model.addresses import parse_ip_interface

C1_12 = parse_ip_interface("10.32.0.9/12")


def holding() -> FakeControl:
    return FakeControl(held={"c1": [C1_12]}, names=[("c1", "c1.weave.local.", C1)])


CASES: list[tuple[str, str, object, int, str]] = [
    ("GET", "/report", None, 200, '{"Ready": true'),
    ("GET", "/status", None, 200, "        Version: 3.0.0"),
    ("GET", "/status/targets", None, 200, "10.0.0.9\n10.0.0.10\n"),
    ("GET", "/status/nothing", None, 404, "there is no status page"),
    ("GET", "/metrics", None, 200, "weave_ready 1.0"),
    ("GET", "/trace?from=c1&to=c2", None, 200, "No packet was sent"),
    ("GET", "/trace?from=c1&to=c3", None, 200, "Broken: h2, container."),
    ("GET", "/trace?from=c1", None, 400, "cannot trace the path between two endpoints: the request needs to"),
    ("GET", "/check", None, 200, "ok: 2 hosts"),
    ("GET", "/check?from=c1&to=c3&port=tcp/80", None, 200, "BROKEN container on h2: eth0 it is"),
    ("GET", "/flows?to=shop/db&since=60", None, 200, "c2            shop/db  tcp/5432         1204"),
    ("GET", "/flows?port=x", None, 400, "'x' is not a valid port"),
    ("GET", "/flows?since=999999", None, 400, "since '999999' is too long; the maximum is 8d"),
    ("PUT", "/policy/required", None, 200, '{"Required": true}'),
    ("DELETE", "/policy/required", None, 200, '{"Required": false}'),
    ("PUT", "/endpoints/selector-keys", None, 200, '{"keys": []}'),
    ("GET", "/policy/set", None, 404, "from Kubernetes"),
    ("DELETE", "/policy/set", {"all": True}, 204, ""),
    ("DELETE", "/policy/set", None, 400, "specify either the objects to remove, or all"),
    ("PUT", "/policy/replaced", {"generation": 1, "kept": [0], "deferred": []}, 204, ""),
    ("PUT", "/policy/replaced", {"kept": 7}, 400, "expected a JSON object"),
    ("GET", "/policy/enforcement", None, 200, '"State": "enforced"'),
    ("PUT", "/policy/enforcement", {"version": 3}, 204, ""),
    ("PUT", "/policy/wiped", None, 204, ""),
    ("DELETE", "/policy/wiped", None, 204, ""),
    ("PUT", "/policy/change", b"?", 400, "the policy change cannot be read"),
    ("GET", "/policy/change/5f2c", None, 200, '{"State": "watched"'),
    ("POST", "/policy/change/5f2c", None, 200, '{"State": "kept"'),
    ("DELETE", "/policy/change/5f2c", None, 200, '{"State": "taken back"'),
    ("DELETE", "/policy/change/1", None, 404, "there is no change 1"),
    ("GET", "/service", None, 200, "no services"),
    ("PUT", "/service/shop", {"ports": ["80:8080"], "of": "web"}, 200, "10.32.0.77"),
    ("PUT", "/service/shop", {"ports": ["80:"]}, 400, "'80:' is not a valid service port"),
    ("PUT", "/service/shop", {}, 400, "the request needs ports"),
    ("PUT", "/service/shop", {"ports": ["80"], "check_host": "a"}, 400, "needs an HTTP or HTTPS health check"),
    ("POST", "/service/shop/drain", {"container": "web1"}, 404, "there is no service shop"),
    ("DELETE", "/project/shop/services", None, 204, ""),
    ("POST", "/service/shop/drain", {}, 400, "the request needs container"),
    ("DELETE", "/service/shop", None, 404, "there is no service shop"),
    ("POST", "/destinations", {"domains": ["a.test"], "after": "0"}, 200, '"names": {"a.test"'),
    ("GET", "/notify", None, 200, '{"Receivers": []'),
    ("PUT", "/notify/receivers/phone", {"url": "https://192.0.2.1/home"}, 200, '{"Warnings": []}'),
    ("PUT", "/notify/receivers/phone", {"url": "https://192.0.2.1/", "format": "xml"}, 400, "text, json or heartbeat"),
    ("PUT", "/notify/receivers/Phone", {"url": "https://192.0.2.1/"}, 400, "lower-case letters"),
    ("DELETE", "/notify/receivers/phone", None, 404, "there is no receiver"),
    ("POST", "/notify/receivers/phone/test", None, 404, "there is no receiver"),
    ("PUT", "/notify/pause", {"seconds": 60}, 404, "there is no receiver"),
    ("GET", "/sites", None, 200, '{"Sites": []'),
    ("PUT", "/sites/proxy", {"name": "edge/traefik"}, 200, '"Type": "traefik"'),
    ("DELETE", "/sites/proxy?name=edge/traefik", None, 204, ""),
    ("PUT", "/sites/allow", {}, 400, "the request needs name"),
    ("DELETE", "/sites/allow?name=git/gitea", None, 204, ""),
    ("PUT", "/sites/domain", {"name": "example.com", "lan": ["192.0.2.0/24"]}, 204, ""),
    ("DELETE", "/sites/domain?name=example.com", None, 204, ""),
    ("PUT", "/sites/share", {"name": "a.example.com", "projects": ["app", "login"]}, 204, ""),
    ("DELETE", "/sites/share?name=a.example.com", None, 204, ""),
    ("POST", "/sites/drain", {"name": "web1"}, 200, '{"ContainerID": "web1"}'),
    ("POST", "/sites/release", {"name": "shop"}, 200, "shop.example.com"),
    ("GET", "/own-name", None, 200, "[]"),
    ("PUT", "/own-name", {"fqdn": "*.example.com"}, 400, "the request needs target"),
    ("DELETE", "/own-name?fqdn=a.example.com", None, 204, ""),
    ("PUT", "/replacements", {"old": "web1", "new": "web2", "monitor": "1m"}, 200, "starting"),
    ("PUT", "/replacements", {"new": "web2", "monitor": "1h"}, 400, "monitor"),
    ("PUT", "/replacements/ips", {"new": "web", "ip": ["10.32.0.5"]}, 204, ""),
    ("PUT", "/replacements/ips", {"new": "web", "ip": ["web"]}, 400, "web"),
    ("PUT", "/replacements", {"old": "web1", "order": "last"}, 400, "order"),
    ("DELETE", "/replacements/hold?old=web1", None, 204, ""),
    ("GET", "/replacements/readiness?container=web", None, 200, "is not healthy"),
    ("GET", "/replacements", None, 200, "[]"),
    ("PUT", "/drain", None, 200, "192.168.1.50"),
    ("GET", "/drain", None, 200, "Connections"),
    ("DELETE", "/drain", None, 200, "false"),
    ("PUT", "/cordon", None, 200, "true"),
    ("DELETE", "/cordon", None, 200, "false"),
    ("GET", "/networks", None, 200, "shop_default  10.40.1.0/24  global  h1,h2"),
    ("DELETE", "/networks?force", None, 200, "removed the Docker network shop_default"),
    ("GET", "/egress", None, 200, "no egress rules"),
    ("PUT", "/egress/192.168.1.60", {"from": ["label:app=bank"]}, 200, "192.168.1.60  label:app=bank  h1"),
    ("PUT", "/egress/192.168.1.60", {"from": ["bank"]}, 400, "'bank' is not a valid container selector"),
    ("DELETE", "/egress/192.168.1.60", None, 404, "no rule says that containers leave by 192.168.1.60"),
    ("POST", "/egress/via/VPS", {"from": ["label:app=mail"]}, 200, "via:vps  label:app=mail  h1"),
    ("POST", "/egress/via/a,b", {"from": ["label:app=mail"]}, 400, "an egress rule has one"),
    ("DELETE", "/egress/via/vps", None, 404, "there is no egress rule for --via vps;"),
    ("GET", "/clusters", None, 404, "start it with --cluster-name"),
    ("GET", "/clusters/name", None, 200, "applied"),
    ("PUT", "/clusters/name", {"name": "west"}, 200, "h2"),
    ("DELETE", "/clusters/name", None, 200, "h2"),
    ("POST", "/clusters/invite", None, 404, "start it with --cluster-name"),
    ("POST", "/clusters/readmit", {"cluster": "hub"}, 404, "start it with --cluster-name"),
    ("POST", "/clusters/leave", {"name": "east"}, 404, "start it with --cluster-name"),
    ("GET", "/imports", None, 404, "start it with --cluster-name"),
    ("POST", "/exports", {"begins": True}, 404, "start it with --cluster-name"),
    ("GET", "/ui/token", None, 200, "0123456789abcdef"),
    ("GET", "/check/quotes?container=c1&age=2", None, 200, '{"c1": [["log", "a secret of c1"]]}'),
    ("POST", "/check/accept", {"port": "h1:80"}, 204, ""),
    ("POST", "/check/accept", {"port": "h1:81"}, 400, "nothing to accept"),
    ("GET", "/bundle", None, 200, '{"h1": {"router.log"'),
    ("GET", "/openapi.json", None, 200, '"openapi": "3.1.0"'),
    ("POST", "/connect", {"peer": ["h9"]}, 204, ""),
    ("POST", "/connect", {"peer": ["bad"]}, 400, "'bad' is no host"),
    ("POST", "/forget", {"peer": ["h9"]}, 204, ""),
    ("POST", "/forget", {}, 400, "the request needs peer"),
    ("DELETE", "/peer", None, 204, ""),
    ("DELETE", "/peer/h2", None, 200, "42 IPs taken over from h2"),
    ("DELETE", "/peer/h3", None, 404, "no peer is called h3"),
    ("DELETE", "/peer/crash", None, 500, "cannot take over the address space of a dead peer: internal error"),
    ("POST", "/stop", None, 204, ""),
    ("GET", "/ip", None, 200, '"addrs": ["10.32.0.9/12"]'),
    ("GET", "/ip/c1", None, 200, "10.32.0.9/12"),
    ("GET", "/ip/c1/10.32.0.0/16", None, 200, "10.32.0.9/12"),
    ("GET", "/ip/c1/10.33.0.0/16", None, 404, "c1 holds no address in 10.33.0.0/16"),
    ("GET", "/ip/c2", None, 404, "c2 holds no address"),
    ("GET", "/ip/c1/10.32.0.0/33", None, 400, "not a subnet"),
    ("POST", "/ip/c2", None, 200, "10.32.0.1/12"),
    ("POST", "/ip/c1?check-alive=true", None, 200, "10.32.0.9/12"),
    ("POST", "/ip/c1/10.40.0.0/24", None, 200, "10.40.0.1/24"),
    ("PUT", "/ip/c2/10.32.0.8/12", None, 204, ""),
    ("PUT", "/ip/c2/10.32.0.9/12", None, 409, "10.32.0.9 is held by c1"),
    ("PUT", "/ip/c2/fd00::1/64", None, 204, ""),
    ("DELETE", "/ip/c1", None, 204, ""),
    ("DELETE", "/ip/c1/10.32.0.9", None, 204, ""),
    ("DELETE", "/ip/c1/10.32.0", None, 400, "'10.32.0' is not an IP address"),
    ("DELETE", "/ip/c2", None, 404, "c2 holds no address"),
    ("POST", "/invite", None, 200, "a" * 32),
    ("GET", "/invite", None, 200, "no open invitations"),
    ("DELETE", "/invite", None, 204, ""),
    ("DELETE", "/invite/5f2c9a01", None, 404, "no open invitation with that ID"),
    ("POST", "/revoke", {"peer": ["h2"]}, 200, "7e:01:02:03:04:05  revoked"),
    ("POST", "/revoke", {}, 400, "specify the peers or the cluster"),
    ("POST", "/revoke", {"cluster": "east"}, 404, "no named cluster"),
    ("GET", "/password", None, 200, "staple"),
    ("POST", "/password/rotate", {"keep": ["h1"]}, 200, "gets the new password"),
    ("POST", "/password/check", {"password": "staple"}, 200, "not revoked"),
    ("GET", "/ring", None, 204, ""),
    ("GET", "/ipinfo/defaultsubnet", None, 200, "10.32.0.0/12"),
    ("GET", "/attachments", None, 200, "[]"),
    ("GET", "/attachment/c1", None, 404, "c1 is not attached on this host"),
    ("PUT", "/attachment/c2", {"pid": 7}, 200, '"netns": "/proc/7/ns/net"'),
    (
        "PUT",
        "/attachment/c2",
        {"netns": "/run/netns/x", "interface": "eth0", "mtu": 1400, "mac": "02:42:AC:11:00:02"},
        200,
        '"mac": "02:42:ac:11:00:02"',
    ),
    ("PUT", "/attachment/c2", {"pid": 7, "labels": ["app=web"]}, 200, '"labels": {"app": "web"}'),
    ("PUT", "/attachment/c2", {"pid": 7, "labels": ["app"]}, 400, "write it like app=web"),
    ("POST", "/cni/weave-net", {"any": "octets"}, 200, '3\n{"code": 100}'),
    ("POST", "/pods", {"begins": True, "ends": True, "used": False}, 200, '"complete": true'),
    ("GET", "/extras", None, 200, "[]"),
    (
        "PUT",
        "/extra/c2?pid=7",
        {"interface": "net1", "configuration": {"name": "lan", "type": "macvlan"}},
        200,
        '"network": "lan"',
    ),
    ("PUT", "/extra/c2?pid=7", {"interface": "net1", "configuration": {"name": "lan"}}, 400, "type is missing"),
    ("PUT", "/extra/c2", {}, 400, "give either 'netns'"),
    ("GET", "/endpoints", None, 200, '"generation": 7'),
    ("GET", "/endpoints?after=6", None, 200, '"labels": {"app": "web"}'),
    ("GET", "/endpoints?after=-1", None, 400, "number"),
    ("PUT", "/attachment/c2", {}, 400, "give either 'netns'"),
    ("PUT", "/attachment/c2", {"pid": 7, "netns": "/x"}, 400, "give either 'netns'"),
    ("PUT", "/attachment/c2", {"netns": "x"}, 400, "absolute path"),
    ("PUT", "/attachment/c2", {"pid": 7, "interface": "a/b"}, 400, "not a valid interface name"),
    ("PUT", "/attachment/c2", {"pid": 7, "interface": ".."}, 400, "not a valid interface name"),
    ("PUT", "/attachment/c2", {"pid": 7, "mac": "01:00:5e:00:00:01"}, 400, "not a unicast MAC"),
    ("PUT", "/attachment/c2", {"pid": 7, "mtu": 68}, 400, "'mtu' should be from 576 to 65535"),
    ("PUT", "/attachment/c2", {"pid": 7, "addresses": ["10.32.0.9/12"]}, 409, "held by c1"),
    ("PUT", "/attachment/c2", {"pid": 7, "addresses": ["10.32.0.9"]}, 400, "not an address argument"),
    ("PUT", "/attachment/c2", {"netns": "/run/netns/broken"}, 503, "the kernel would not have it"),
    ("DELETE", "/attachment/c1?addresses=net:default", None, 200, "10.32.0.9"),
    ("DELETE", "/attachment/c9", None, 200, ""),
    ("POST", "/expose", None, 200, "10.32.0.1"),
    ("POST", "/expose", {"addresses": ["10.32.0.5/12", "net:10.40.0.0/24"], "fqdn": "h1"}, 200, "10.32.0.5 10.40.0.1"),
    ("POST", "/expose/10.32.0.5/12?skipNAT=true", None, 204, ""),
    ("DELETE", "/expose", None, 200, ""),
    ("GET", "/domain", None, 200, "weave.local."),
    ("GET", "/dns-address", None, 200, "10.32.0.1"),
    ("POST", "/dns-address", None, 200, "10.32.0.1"),
    ("GET", "/dns-address-port", None, 200, "10.32.0.1:53"),
    ("GET", "/name", None, 200, '"Hostname": "c2.weave.local."'),
    ("GET", "/lookup/c1", None, 200, "10.32.0.9\n"),
    ("GET", "/lookup/c7", None, 404, "no address is known for c7"),
    ("PUT", "/name/c1/10.32.0.9?fqdn=c1.weave.local.", None, 204, ""),
    ("PUT", "/name/c1/10.32.0.9", None, 400, "needs fqdn"),
    ("POST", "/services", {"gone": ["shop/web"]}, 204, ""),
    ("POST", "/load-balancers", {"begins": True, "ends": True}, 200, '"complete": true'),
    ("DELETE", "/name/c1/10.32.0.9", None, 204, ""),
    ("DELETE", "/name/c1", None, 204, ""),
    ("DELETE", "/name?fqdn=c1.weave.local.", None, 204, ""),
    ("GET", "/nowhere", None, 404, "unknown path /nowhere"),
    ("GET", "/status/", None, 404, "unknown path /status/"),
    ("GET", "/connect", None, 405, "/connect takes POST, not GET"),
    ("PATCH", "/ip/c1", None, 405, "/ip/c1 takes DELETE, GET, POST, not PATCH"),
]


@pytest.mark.parametrize(("method", "target", "body", "status", "text"), CASES)
def test_operation_answers(method: str, target: str, body: object, status: int, text: str) -> None:
    control = holding()

    async def main() -> Any:
        control.primed.set()
        return await ask_app(control, method, target, body)

    response = trio.run(main)
    assert (response.status, text in response.text) == (status, True), response.text
    if status >= 400:
        assert set(response.json) == {"error", "reason"}


def test_every_operation_is_in_the_table_above() -> None:
    import re

    asked = [(method, target.partition("?")[0]) for method, target, *_ in CASES]
    for operation in OPERATIONS:
        pattern = re.sub(r"{\w+}", "[^/]+", operation.path)
        assert any(method == operation.method and re.fullmatch(pattern, path) for method, path in asked), operation.path


@pytest.mark.parametrize(
    ("target", "service", "reason"),
    [
        ("/status/ipam", "IPAM", "off"),
        ("/ipinfo/defaultsubnet", "IPAM", "off"),
        ("/status/dns", "DNS", "off"),
        ("/domain", "DNS", "off"),
        ("/lookup/c1", "DNS", "off"),
    ],
)
def test_service_that_is_off_is_404(target: str, service: str, reason: str) -> None:
    response = ask("GET", target, control=FakeControl(the_report=report(**{service: None})))
    assert (response.status, response.json["reason"]) == (404, reason)


def test_json_where_it_is_asked_for() -> None:
    response = ask("GET", "/status/links", accept="application/json")
    assert response.json[0]["Mode"] == "vxlan"
    assert ask("POST", "/ip/c1", accept="application/json").json == {"address": "10.32.0.1/12"}


@pytest.mark.parametrize("target", ["/status", "/status/peers"])
def test_status_is_503_with_its_body_until_ready(target: str) -> None:
    response = ask("GET", target, control=FakeControl(is_ready=False))
    assert response.status == 503
    assert "h1" in response.text


def test_form_and_query_do_as_well_as_json() -> None:
    control = FakeControl(targets=["old"])
    ask("POST", "/connect?replace", b"peer=a&peer=b%3A1", control=control, kind="application/x-www-form-urlencoded")
    assert control.targets == ["a", "b:1"]


def test_unexpected_error_leaks_no_internals(caplog: pytest.LogCaptureFixture) -> None:
    response = ask("DELETE", "/peer/crash")
    assert "secret" not in response.text
    assert "a secret" in caplog.text


def test_deadline_is_504() -> None:
    response = ask("GET", "/ring?timeout=1", control=FakeControl())
    assert (response.status, response.json["reason"]) == (504, "deadline")


def test_waiting_ends_when_the_client_hangs_up() -> None:
    async def main() -> None:
        control, hang_up = FakeControl(), trio.Event()
        with trio.fail_after(5):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(lambda: ask_app(control, "GET", "/ring", hang_up=hang_up))
                await trio.testing.wait_all_tasks_blocked()
                hang_up.set()
        assert control.cancelled.is_set()

    trio.run(main)


@pytest.mark.parametrize("operation", OPERATIONS, ids=lambda op: f"{op.method} {op.path}")
def test_public_port_has_only_what_reads(operation: Any) -> None:
    path = operation.path.replace("{part}", "peers").replace("{", "").replace("}", "")
    response = ask(operation.method, path, only_public=True)
    assert (response.status == 200) is operation.is_on_metrics_port
    assert not operation.is_on_metrics_port or operation.method == "GET"


def test_stop_and_wipe_reach_the_router() -> None:
    control = FakeControl()
    ask("POST", "/stop", {"wipe": True}, control=control)
    assert (control.stopped.is_set(), control.wiped) == (True, True)


def test_masquerading_is_the_default() -> None:
    control = FakeControl()
    ask("POST", "/expose", control=control)
    assert control.masquerade is True
    ask("POST", "/expose/10.32.0.5/12?skipNAT=true", control=control)
    assert control.masquerade is False


@pytest.mark.parametrize(
    ("query", "waited_s", "is_listed"),
    [
        ("", 0, True),
        ("?after=6", 0, False),
        ("?after=7", 25, False),
        ("?after=6&joined_after=3", 0, False),
        ("?after=7&joined_after=3", 25, False),
        ("?after=7&joined_after=2", 0, True),
    ],
)
async def test_a_watcher_gets_the_endpoints_of_other_clusters_only_on_request(
    query: str, waited_s: int, is_listed: bool, autojump_clock: object
) -> None:
    class Named(FakeControl):
        def local_cluster(self) -> Any:
            return {"name": "west", "ranges": [], "network_ranges": []}

    began = trio.current_time()
    response = await ask_app(Named(), "GET", f"/endpoints{query}")
    assert (round(trio.current_time() - began), "joined_endpoints" in response.json) == (waited_s, is_listed)


def test_an_endpoint_watcher_gets_the_current_state_when_nothing_changes() -> None:
    async def main() -> Any:
        began = trio.current_time()
        response = await ask_app(FakeControl(), "GET", "/endpoints?after=7")
        return response, trio.current_time() - began

    response, waited_s = trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert (response.json["generation"], len(response.json["endpoints"])) == (7, 2)
    assert waited_s == pytest.approx(25)


@pytest.mark.parametrize(
    ("method", "target", "body", "status"),
    [
        ("POST", "/revoke", {"peer": ["h2"]}, 409),
        ("GET", "/password", None, 404),
        ("POST", "/password/rotate", {}, 404),
    ],
)
async def test_a_router_without_a_password_cannot_revoke_or_print_one(
    method: str, target: str, body: object, status: int
) -> None:
    control = FakeControl()
    control.revocation_controller = None  # type: ignore[assignment]
    response = await ask_app(control, method, target, body)
    assert response is not None
    assert (response.status, "this network has no password" in response.text) == (status, True)

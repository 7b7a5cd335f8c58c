"""Traefik, Caddy and dnsmasq on three Docker hosts. The tests share one lab, and the last one cuts a host's power.

    laptop --- LAN ---+--- h1   Traefik
    dnsmasq           +--- h2   Traefik, Caddy at port 8080       198.51.100.50 is the external IP of both Traefiks
                      +--- h3

The proxies and the sites are in the network `proxy`. The site `photos` is a Compose project with a network of its own.
"""

import json
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from subprocess import PIPE
from typing import Any

import pytest

from tests.lab.dockerd import IMAGE, DockerHosts, docker_hosts
from tests.lab.world import LAB, Box
from tests.programs import PROJECT
from tests.sites import projects, proxies
from tests.sites.label_sets import ALLOWED, HASH, LABEL_SETS
from tests.sites.proxies import DOCKER_VERSION, SETTLE_S, expect_within, read_traefik_api, request, start
from weave.api.traffic.sites import LAN_DNS_PORT, PROVIDER_URL
from weave.ipam.limits import FREED_HOLD_S
from weave.lab import probes
from weave.lab.names import SWITCH, namespace
from weave.traffic.sites.proxies.revisions import REVISION_NAME

pytestmark = [*LAB, pytest.mark.needs("dockerd", "dnsmasq", "curl")]
HOSTS = ("h1", "h2", "h3")
LAPTOP = "198.51.100.200"
EXTERNAL_IP = "198.51.100.50"
TRAEFIKS = ("198.51.100.1", "198.51.100.2")
CADDY = "198.51.100.2:8080"
PHOTOS = "photos.home.example.com"
OUTDATED = "site-proxy-outdated"
"""Caddy may have this finding for a moment on a busy machine."""
PHOTOS_LABELS = {"weave.site": f"{PHOTOS} 80"}
PHOTOS_PROJECT = Path(__file__).with_name("photos.yaml")
CONNECTION_CLOSED = (7, 52, 55, 56)
"""curl's exit statuses for a FIN or an RST before the response."""


def start_proxies(hosts: DockerHosts, pool: ThreadPoolExecutor) -> None:
    net, docker = hosts.net, hosts.docker
    net.inside(SWITCH, "ip", "address", "add", f"{LAPTOP}/24", "dev", "br0")
    for host in HOSTS:
        docker[host].create_network("proxy", "--opt=subnet=common")
    net.weave("h3", "sites", "proxy", "add", "edge/traefik")
    directory = net.weave("h2", "sites", "proxy", "add", "edge/caddy", "--type=caddy-http").split()[1]
    starting = [
        pool.submit(
            proxies.start_traefik,
            docker[f"h{number}"],
            f"traefik{number}",
            "edge/traefik",
            ("-p80:80",),
            *proxies.WEAVE_PROVIDER,
        )
        for number in (1, 2)
    ]
    net.until(Path(directory, "Caddyfile").exists, bool, "there is no Caddyfile")
    proxies.start_caddy(docker["h2"], "caddy", "edge/caddy", directory, "-p8080:80")
    for started in starting:
        started.result()
    selector = ("--of", "label:com.docker.compose.service=traefik", "--exclude-host", "h3")
    net.weave("h1", "service", "add", "edge", "80", *selector, "--external-ip", EXTERNAL_IP)
    expect(hosts, EXTERNAL_IP, PHOTOS, "404 page not found")


@pytest.fixture(scope="module")
def lab() -> Iterator[DockerHosts]:
    with docker_hosts("sites", DOCKER_VERSION, hosts=HOSTS) as hosts, ThreadPoolExecutor() as pool:
        try:
            start_proxies(hosts, pool)
            yield hosts
        finally:
            print(hosts.net.logs())
            for proxy in ("traefik2", "caddy"):
                log = hosts.docker["h2"].call("logs", "--tail=20", proxy)
                print(log.stdout, log.stderr)


def sites(lab: DockerHosts, host: str = "h1") -> dict[str, Any]:
    return dict(lab.net.lab.client(host).request_json("GET", "sites"))


def list_finding_codes(lab: DockerHosts) -> set[str]:
    return {row["Finding"]["Code"] for row in sites(lab)["Findings"]}


def expect(lab: DockerHosts, server: str, host_name: str, body: str) -> None:
    lab.net.until(lambda: request(lab.net, server, host_name), body.__eq__, f"{host_name} is not {body}", SETTLE_S)


def wait_for_state(lab: DockerHosts, container: str, state: str) -> None:
    def read_states() -> dict[str, str]:
        return {row["Container"]: row["State"] for site in sites(lab)["Sites"] for row in site["Backends"]}

    lab.net.until(read_states, lambda states: states.get(container) == state, f"{container} is not {state}", SETTLE_S)


def start_photos(lab: DockerHosts, host: str, name: str) -> None:
    """Start the Compose project `photos` on a host, with a container of this name."""
    file = lab.docker[host].place / "photos.yaml"
    file.write_text(PHOTOS_PROJECT.read_text(encoding="utf-8").replace("REPLICA", name), encoding="utf-8")
    lab.docker[host].start_project("photos", file)


def ensure_photos(lab: DockerHosts, host: str, name: str) -> None:
    """Start a replica of the site unless it runs already, and wait until both kinds of proxy use it."""
    if lab.docker[host].call("inspect", name).returncode:
        start_photos(lab, host, name)
    for server in (*TRAEFIKS, CADDY):
        expect(lab, server, PHOTOS, name)


def request_photos(lab: DockerHosts, server: str) -> str:
    """Return the name of the replica that responds, or the server and curl's error.

    A reloading Caddy closes the connections whose request it has not read yet, also without weave. Only such a request
    is repeated, and only once. A 502, a timeout and each failure of a Traefik count.
    """
    send = partial(proxies.run_curl, lab.net, server, PHOTOS, "/", "--fail", "-m10")
    result = send()
    if server == CADDY and result.returncode in CONNECTION_CLOSED:
        result = send()
    return f"{server}: {result.stderr.strip()}" if result.returncode else result.stdout.strip()


@contextmanager
def continuous_requests(lab: DockerHosts, *servers: str) -> Iterator[list[str]]:
    """Request the site from each server in turn while the block runs; yield the list of the responses."""
    responses: list[str] = []
    is_done = threading.Event()

    def repeat() -> None:
        while not is_done.wait(0.05):
            responses.extend(request_photos(lab, server) for server in servers)

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(repeat)
        try:
            yield responses
        finally:
            is_done.set()
        running.result()


@pytest.mark.parametrize(
    ("program", "name"), [(proxies.TRAEFIK, "schema.json"), (proxies.TRAEFIK_2, "schema-2.11.json")], ids=["3", "2.11"]
)
def test_the_schema_is_that_of_traefik(program: Path, name: str) -> None:
    script = [sys.executable, PROJECT / "scripts/traefik_schema.py", program]
    extracted = subprocess.run(script, capture_output=True, text=True, check=True).stdout
    assert extracted == (PROJECT / "weave/traffic/sites/traefik" / name).read_text(encoding="utf-8")


def comparable(config: dict[str, Any], provider: str) -> dict[str, Any]:
    """Return the objects of one provider, without the provider's suffix and without the results of health checks."""
    objects = {
        f"{kind} {name}": {key: value for key, value in options.items() if key != "serverStatus"}
        for kind, members in config.items()
        for name, options in members.items()
        if name.endswith(f"@{provider}") and not name.startswith(REVISION_NAME)
    }
    for options in objects.values():
        options.get("loadBalancer", {}).get("servers", []).sort(key=str)
    text = re.sub(f"@{provider}\\b", "", json.dumps(objects))
    return dict(json.loads(re.sub('"_[0-9a-f]{5}"', '""', text)))  # a default cookie name is a hash with the suffix


def test_traefik_gets_the_same_objects_as_from_its_docker_provider(lab: DockerHosts) -> None:
    docker = lab.docker["h1"]
    for workload in ALLOWED:
        lab.net.lab.client("h3").request_or_raise("PUT", "sites", "allow", body={"name": workload})
    socket = (f"--volume={docker.socket}:/var/run/docker.sock",)
    proxies.start_traefik(docker, "reference", "", socket, "--providers.docker.exposedbydefault=false")

    def start_set(key: str) -> str:
        name = re.sub("[/#]", "-", key)
        labels = {f"traefik.{key}": value for key, value in {"enable": "true", **LABEL_SETS[key]}.items()}
        start(docker, name, key.partition("#")[0], labels, "--expose=80")
        return name

    with ThreadPoolExecutor(4) as pool:
        names = list(pool.map(start_set, LABEL_SETS))

    def read_both() -> tuple[dict[str, Any], dict[str, Any]]:
        reference = comparable(read_traefik_api(docker, "reference"), "docker")
        return reference, comparable(read_traefik_api(lab.docker["h2"], "traefik2"), "http")

    def list_differences() -> dict[str, Any]:
        reference, weave = read_both()
        keys = (key for key in reference | weave if reference.get(key) != weave.get(key))
        return (
            {key: (reference.get(key), weave.get(key)) for key in keys} if "middlewares bouncer" in weave else {"": 0}
        )

    try:
        lab.net.until(list_differences, {}.__eq__, "the providers differ", SETTLE_S)
        print(f"{len(LABEL_SETS)} label sets, {len(read_both()[1])} equal objects")
        assert not list_finding_codes(lab) - {OUTDATED}
        outputs = [lab.net.weave("h1", "report"), lab.net.weave("h1", "sites", "--json"), lab.net.log("h1")]
        assert not [text for text in outputs if HASH[12:20] in text or "traefik.http." in text]
    finally:
        docker.run("rm", "-f", "reference", *names)
    lab.net.until(lambda: read_traefik_api(docker, "traefik1"), lambda api: not comparable(api, "http"), "routes stay")


def compare_answers(lab: DockerHosts, domain: str, reference: str, servers: tuple[str, ...]) -> None:
    """Require that the site is protected at first, and answers as the reference does after the findings' commands."""

    def expect_answers(server: str, answers: dict[tuple[str, str], str]) -> None:
        def request_all() -> dict[tuple[str, str], str]:
            return {(name, path): request(lab.net, server, f"{name}.{domain}", path=path) for name, path in answers}

        lab.net.until(request_all, answers.__eq__, f"{server} gives other answers", SETTLE_S)

    expect_answers(reference, projects.ANSWERS)
    protected = {("admin", projects.OUTPOST_PATH): "401 Unauthorized"}
    protected["app", projects.OUTPOST_PATH] = "login" if domain == "login-first" else "app"
    for server in servers:
        expect_answers(server, projects.ANSWERS | protected)
    for command in set(re.findall(rf"`weave (sites share \w+\.{domain} [^`]+)`", str(sites(lab)["Findings"]))):
        lab.net.weave("h3", *command.split())
    for server in servers:
        expect_answers(server, projects.ANSWERS)


def test_several_projects_answer_as_with_the_docker_provider_in_both_start_orders(lab: DockerHosts) -> None:
    docker = lab.docker["h1"]
    reference = (f"--volume={docker.socket}:/var/run/docker.sock", "-p8081:80")
    proxies.start_traefik(docker, "reference", "", reference, "--providers.docker.exposedbydefault=false")
    lab.net.lab.client("h1").request_or_raise("PUT", "sites", "proxy", body={"name": "old"})
    try:
        proxies.start_traefik(docker, "old", "", ("-p8082:80",), *proxies.WEAVE_PROVIDER, program=proxies.TRAEFIK_2)
        for domain, order in {"login-first": projects.PROJECTS, "login-last": reversed(projects.PROJECTS)}.items():
            for project in order:
                start(docker, project, f"{project}/web", projects.labels_of(project, domain), "--expose=80")
                wait_for_state(lab, project, "up")
            compare_answers(lab, domain, f"{TRAEFIKS[0]}:8081", (TRAEFIKS[1], f"{TRAEFIKS[0]}:8082"))
            docker.run("rm", "-f", *projects.PROJECTS)
            lab.net.until(lambda: sites(lab)["Sites"], [].__eq__, "the sites stay", SETTLE_S)
    finally:
        docker.call("rm", "-f", "reference", "old", *projects.PROJECTS)
        lab.net.lab.client("h1").request_or_raise("DELETE", "sites", "proxy", query={"name": "old"})


def test_an_option_that_traefik_2_lacks_closes_only_its_own_site(lab: DockerHosts) -> None:
    docker, old = lab.docker["h1"], f"{TRAEFIKS[0]}:8082"
    lab.net.lab.client("h1").request_or_raise("PUT", "sites", "proxy", body={"name": "old"})
    try:
        proxies.start_traefik(docker, "old", "", ("-p8082:80",), *proxies.WEAVE_PROVIDER, program=proxies.TRAEFIK_2)
        for name, option in (("blog", "observability.accesslogs"), ("wiki", "priority")):
            labels = {"rule": f"Host(`{name}.test`)", option: "1"}
            prefixed = {f"traefik.http.routers.{name}.{key}": value for key, value in labels.items()}
            start(docker, name, f"{name}/web", {"traefik.enable": "true", **prefixed}, "--expose=80")
        expect(lab, old, "wiki.test", "wiki")
        assert request(lab.net, old, "blog.test") != "blog"
        assert "the proxy old is too old for the option" in str(sites(lab)["Findings"])
    finally:
        docker.call("rm", "-f", "old", "blog", "wiki")
        lab.net.lab.client("h1").request_or_raise("DELETE", "sites", "proxy", query={"name": "old"})


def test_a_new_container_on_another_host_is_served_by_both_kinds_of_proxy(lab: DockerHosts) -> None:
    start_photos(lab, "h3", "photos1")
    expect_within(lab.net, 3, "a new container", lambda: request(lab.net, EXTERNAL_IP, PHOTOS), "photos1")
    expect(lab, CADDY, PHOTOS, "photos1")
    expect_check(lab, PHOTOS, "^ok.* 1 of 1 container up, 3 paths probed, 3 requests answered")


def expect_check(lab: DockerHosts, arguments: str, pattern: str) -> None:
    """Repeat a check on h3 until its output matches. A busy machine may leave a probe untested."""

    def check() -> str:
        done = lab.net.lab.execute("h3", "weave", "check", *arguments.split(), timeout=120)
        print(f"$ weave check {arguments}\n{done.stdout}{done.stderr}")
        return done.stdout

    lab.net.until(check, re.compile(pattern, re.MULTILINE).search, f"the check does not say {pattern!r}", SETTLE_S)


@contextmanager
def fault(lab: DockerHosts, host: str, container: str, command: str, undo: str) -> Iterator[None]:
    """Change the network namespace of a container, or of the host if `container` is empty."""
    enter = ("nsenter", "-n", "-t", lab.docker[host].run("inspect", "-f{{.State.Pid}}", container)) if container else ()
    lab.net.inside(host, *enter, "sh", "-c", command)
    try:
        yield
    finally:
        lab.net.inside(host, *enter, "sh", "-c", undo)


@pytest.mark.parametrize(
    ("host", "container", "hop"),
    [("h2", "caddy", "the proxy caddy does not answer"), ("h3", "photos1", "between the proxy traefik1 and .* on h3")],
    ids=["proxy", "backend"],
)
def test_the_check_names_the_hop_that_resets_requests(lab: DockerHosts, host: str, container: str, hop: str) -> None:
    ensure_photos(lab, "h3", "photos1")
    rule = "iif != lo tcp dport 80 tcp flags & psh == psh reject with tcp reset"
    table = f"table ip fault {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}"
    with fault(lab, host, container, f"nft '{table}'", "nft delete table ip fault"):
        expect_check(lab, PHOTOS, f"^BROKEN.*{hop}")


def test_the_check_names_the_proxy_that_has_no_route(lab: DockerHosts) -> None:
    router = {"traefik.http.routers.gone.rule": "Host(`gone.test`)", "traefik.http.routers.gone.entrypoints": "http"}
    start(lab.docker["h3"], "gone", "gone/web", {"traefik.enable": "true", **router}, "--expose=80")
    try:
        expect_check(lab, "gone.test", "^BROKEN.*the proxy traefik1 has no route for http://gone.test/")
    finally:
        lab.docker["h3"].run("rm", "-f", "gone")


def test_the_check_of_a_denied_site_adds_only_probes_to_the_flows(lab: DockerHosts) -> None:
    start(lab.docker["h3"], "closed", "closed/web", {"weave.site": "closed.test 80", "weave.allow": "closed/worker"})
    try:
        wait_for_state(lab, "closed", "up")
        expect_check(lab, "closed.test", "^BROKEN.*ingress is denied")
        flows = json.loads(lab.net.weave("h1", "flows", "--denied", "--to", "closed/web", "--json"))["Flows"]
        assert {flow.get("Probe", False) for flow in flows} == {True}
    finally:
        lab.docker["h3"].run("rm", "-f", "closed")
        lab.net.weave("h3", "sites", "release", "closed")


@pytest.mark.exhaustive
@pytest.mark.variant
def test_the_check_is_not_misled_by_a_catch_all_router_or_a_login(lab: DockerHosts) -> None:
    routers = {
        "landing": {"rule": r"HostRegexp(`^.+\.blog\.test$`)", "priority": "1"},
        "open": {},
        "rejected": {"middlewares": "missing@file"},
        "locked": {"middlewares": "blog-login"},
    }
    shared = {"traefik.enable": "true", "traefik.http.middlewares.blog-login.basicauth.users": HASH}
    try:
        for name, options in routers.items():
            router = {"rule": f"Host(`{name}.blog.test`)", **options}
            labels = {f"traefik.http.routers.{name}.{key}": value for key, value in router.items()}
            start(lab.docker["h3"], name, f"blog/{name}", shared | labels, "--expose=80", "--init=false")
        lab.docker["h3"].run("exec", "landing", "sh", "-c", "printf landing >/www/index.html")  # has a Content-Length
        expect(lab, TRAEFIKS[0], "rejected.blog.test", "landing")
        expect_check(lab, "rejected.blog.test", "^BROKEN.*has no route.*HTTP middleware missing@file")
        expect_check(lab, "open.blog.test", "^ok")
        expect_check(lab, "locked.blog.test", "^ok")
        lab.docker["h3"].run("kill", "--signal=STOP", "locked")
        expect_check(lab, "locked.blog.test", "^BROKEN.*between the proxy traefik. and .* on h3")
    finally:
        lab.docker["h3"].run("rm", "-f", *routers)
    expect_check(lab, "open.blog.test", "^BROKEN.*its containers are stopped")


def assert_hops_are_named(lab: DockerHosts, frontend: str, bridge: str, backend_host: str, backend: str) -> None:
    """Break a port of h2 without a drop rule: first in the host, then in the backend."""
    expect_check(lab, f"lan {frontend}", "^ok")
    rule = (
        f"iif eth0 tcp dport {frontend.partition(':')[2]} meta pkttype set other"  # the kernel does not forward these
    )
    table = f"table ip fault {{ chain early {{ type filter hook prerouting priority -300; {rule}; }}; }}"
    with fault(lab, "h2", "", f"nft '{table}'", "nft delete table ip fault"):
        assert not request(lab.net, frontend, PHOTOS, timeout_s=1)
        expect_check(lab, f"lan {frontend}", f"^BROKEN.*lost on h2, between eth0 and {bridge}")
    with fault(lab, backend_host, backend, "ip rule add pref 1 ipproto tcp sport 80 blackhole", "ip rule del pref 1"):
        name = "photos/web" if backend == "photos1" else backend
        expect_check(lab, f"lan {frontend}", f"^BROKEN.*does not work from h2: .*{name}")


def test_the_check_names_the_hop_that_drops_a_port_of_docker(lab: DockerHosts) -> None:
    ensure_photos(lab, "h3", "photos1")
    assert_hops_are_named(lab, CADDY, "docker_gwbridge", "h2", "caddy")


def test_the_check_names_the_hop_that_drops_a_port_of_a_service(lab: DockerHosts) -> None:
    ensure_photos(lab, "h3", "photos1")
    lab.net.weave("h2", "service", "add", "gallery", "8001:80", "--of=photos/web", "--publish=h2")
    try:
        assert_hops_are_named(lab, f"{TRAEFIKS[1]}:8001", "the bridge", "h3", "photos1")
    finally:
        lab.net.weave("h2", "service", "rm", "gallery")


def test_the_check_quotes_a_failing_container_of_another_host(lab: DockerHosts) -> None:
    docker, options = lab.docker["h2"], ("--health-cmd=no-curl", "--health-interval=1s", "--health-retries=1")
    start(docker, "sick", "sick/web", {"weave.site": "sick.test 80"}, *options)
    crash = ("--name=crash", "--network=proxy", "--restart=on-failure:1", IMAGE, "sh", "-c", "echo FATAL >&2; exit 3")
    docker.run("run", "-d", *crash)
    try:
        wait_for_state(lab, "sick", "unhealthy")
        expect_check(
            lab, "", r"(?s)(?=.*^  state: crash is exited; exit code 3;.*^  log: FATAL$).*^  health: .*no-curl"
        )
        assert "FATAL" not in str(check_all_hosts(lab))
    finally:
        docker.run("rm", "-f", "sick", "crash")


def check_all_hosts(lab: DockerHosts) -> dict[str, Any]:
    return dict(json.loads(lab.net.lab.execute("h1", "weave", "check", "--json", timeout=120).stdout))


def test_the_plain_check_reports_the_sites_that_fail_on_another_host(lab: DockerHosts) -> None:
    ensure_photos(lab, "h3", "photos1")
    docker = lab.docker["h3"]
    start(docker, "port", "port/web", {"weave.site": "port.test 8444"})
    docker.run(
        "run", "-d", "--stop-signal=KILL", "--name=lone", "--label=weave.site=lone.test 80", IMAGE, "sleep", "999"
    )

    def list_site_findings() -> set[str]:
        rows = [row for row in check_all_hosts(lab)["Findings"] if row["Subject"] == "sites"]
        print(*(row["Text"] for row in rows), sep="\n")
        return {row["Code"] for row in rows}

    expected = {"site-probe-failed", "site-down", "site-no-shared-network"}
    try:
        expect(lab, EXTERNAL_IP, "port.test", "Bad Gateway")
        wait_for_state(lab, "lone", "isolated")
        lab.net.until(list_site_findings, expected.__eq__, "the check does not report the sites", SETTLE_S)
    finally:
        docker.run("rm", "-f", "port", "lone")
    lab.net.until(lambda: str(check_all_hosts(lab)["Findings"]), lambda text: "site-" not in text, "findings", SETTLE_S)


def test_a_name_reaches_another_project_only_while_the_own_container_is_down(lab: DockerHosts) -> None:
    """The rival is on the client's host, in a second isolated network."""
    docker = lab.docker["h3"]
    ensure_photos(lab, "h3", "photos1")
    docker.create_network("isolated", "--opt=subnet=own")
    for name, project, network in (("rival", "wiki", "isolated"), ("own", "photos", "photos_default")):
        options = (f"--name={name}", f"--network={network}", "--network-alias=db")
        labels = proxies.label_options(f"{project}/db", {})
        docker.run("run", "-d", "--stop-signal=KILL", *options, *labels, IMAGE, "serve", name)

    def fetch_repeatedly() -> set[str]:
        return set(
            docker.call("exec", "photos1", "sh", "-c", "for _ in 1 2 3 4; do wget -qO- db; echo; done").stdout.split()
        )

    try:
        docker.run("network", "connect", "isolated", "photos1")
        lab.net.until(fetch_repeatedly, {"own"}.__eq__, "db is not the project's own container", SETTLE_S)
        docker.run("stop", "own")
        lab.net.until(fetch_repeatedly, {"rival"}.__eq__, "db does not resolve in the other network", SETTLE_S)
        assert "a container of the Compose project wiki" in lab.net.weave("h3", "check", "photos1", "db", timeout=120)
    finally:
        docker.call("rm", "-f", "own", "rival")
        docker.call("network", "disconnect", "isolated", "photos1")
        docker.call("network", "rm", "isolated")


def test_bad_labels_and_other_projects_do_not_disturb_a_site(lab: DockerHosts) -> None:
    ensure_photos(lab, "h3", "photos1")
    docker = lab.docker["h3"]
    enable = {"traefik.enable": "true", "traefik.http.services.x.loadbalancer.server.port": "80"}
    router = "traefik.http.routers.x"
    start(docker, "typo", "typo/web", {**enable, f"{router}.rule": "Host(`typo.test`)", f"{router}.midlewares": "a"})
    start(docker, "copy", "copy/web", PHOTOS_LABELS)
    start(docker, "any", "any/web", {**enable, f"{router}.rule": "PathPrefix(`/`)", f"{router}.priority": "999"})
    docker.run("run", "-d", "--stop-signal=KILL", "--name=far", "--label=weave.site=far.test 80", IMAGE, "sleep", "999")
    try:
        expect(lab, EXTERNAL_IP, "other.test", "any")
        wait_for_state(lab, "far", "isolated")
        assert {request_photos(lab, server) for server in (EXTERNAL_IP, CADDY) * 4} == {"photos1"}
        codes = list_finding_codes(lab) - {OUTDATED}
        assert codes == {"site-label-invalid", "site-name-taken", "site-no-shared-network", "site-rule-narrowed"}
        done = lab.net.lab.execute("h2", "weave", "check", "typo.test")
        assert (done.returncode, "container typo: the label" in done.stdout) == (1, True)
    finally:
        docker.run("rm", "-f", "typo", "copy", "any", "far")


def test_the_site_label_does_not_bypass_a_router_of_another_entry_point(lab: DockerHosts) -> None:
    labels = {
        "weave.site": "wiki.test 80",
        "traefik.enable": "true",
        "traefik.http.routers.admin.rule": "Host(`wiki.test`) && PathPrefix(`/index`) || HostRegexp(`^admin`)",
        "traefik.http.routers.admin.entrypoints": "websecure",
    }
    start(lab.docker["h3"], "guarded", "wiki/web", labels, "--expose=80")
    try:
        expect(lab, TRAEFIKS[0], "wiki.test", "guarded")
        assert request(lab.net, TRAEFIKS[0], "wiki.test", path="/index.html") == "404 page not found"
    finally:
        lab.docker["h3"].run("rm", "-f", "guarded")


def test_the_site_label_does_not_serve_the_path_of_a_stopped_login(lab: DockerHosts) -> None:
    login = {"traefik.enable": "true", "traefik.http.routers.gate.rule": "Host(`notes.test`) && PathPrefix(`/cgi-bin`)"}

    def request_path() -> str:
        return request(lab.net, TRAEFIKS[0], "notes.test", path="/cgi-bin/index.cgi")

    start(lab.docker["h3"], "gate", "notes/gate", login, "--expose=80")
    try:
        start(lab.docker["h3"], "notes", "notes/web", {"weave.site": "notes.test 80"})
        expect(lab, TRAEFIKS[0], "notes.test", "notes")
        lab.docker["h3"].run("rm", "-f", "gate")
        lab.net.until(request_path, "404 page not found".__eq__, "the path is not reserved", SETTLE_S)
        lab.net.weave("h1", "sites", "release", "notes")
        lab.net.until(request_path, "notes".__eq__, "the path is not released", SETTLE_S)
    finally:
        lab.docker["h3"].call("rm", "-f", "gate", "notes")


def test_a_site_can_share_the_network_namespace_of_another_container(lab: DockerHosts) -> None:
    docker = lab.docker["h3"]
    detached = ("run", "-d", "--stop-signal=KILL")
    docker.run(*detached, "--name=vpn", "--network=proxy", IMAGE, "sleep", "999")
    site = ("--name=torrent", "--network=container:vpn", "--label=weave.site=torrent.test 80")
    try:
        docker.run(*detached, *site, IMAGE, "serve", "torrent")
        expect(lab, EXTERNAL_IP, "torrent.test", "torrent")
    finally:
        docker.call("rm", "-f", "torrent", "vpn")


def test_a_site_uses_its_exposed_port_after_weave_expose(lab: DockerHosts) -> None:
    docker = lab.docker["h3"]
    site = ("--name=exposed", "--network=proxy", "--expose=80", "--label=weave.site=exposed.test")
    lab.net.weave("h3", "expose")
    try:
        docker.run("run", "-d", "--stop-signal=KILL", *site, IMAGE, "serve", "exposed")
        expect(lab, EXTERNAL_IP, "exposed.test", "exposed")
    finally:
        docker.call("rm", "-f", "exposed")
        lab.net.weave("h3", "hide")


def test_compose_labels_of_an_image_do_not_make_a_proxy(lab: DockerHosts) -> None:
    docker = lab.docker["h3"]
    labels = "LABEL com.docker.compose.project=edge com.docker.compose.service=traefik weave.site='image.test 80'"
    docker.run("import", "--change", labels, str(docker.place / "image.tar"), "labelled")
    docker.run("run", "-d", "--stop-signal=KILL", "--name=built", "--network=proxy", "labelled", "serve", "built")
    try:
        wait_for_state(lab, "built", "up")
        assert [proxy["Hosts"] for proxy in sites(lab)["Proxies"]] == [["h2"], ["h1", "h2"]]
        assert docker.call("exec", "built", "wget", "-qO-", PROVIDER_URL).returncode != 0
    finally:
        docker.run("rm", "-f", "built")


def test_a_laptop_opens_a_site_through_dnsmasq(lab: DockerHosts, tmp_path: Path) -> None:
    ensure_photos(lab, "h3", "photos1")
    net = lab.net
    net.weave("h1", "sites", "domain", "add", "home.example.com", "--lan", "198.51.100.0/24")
    net.weave("h2", "dns", "add", "edge", "-h", "*.apps.home.example.com")
    dnsmasq = (
        "dnsmasq",
        "-k",
        "--conf-file=/dev/null",
        "--pid-file=",
        "--no-resolv",
        "--no-hosts",
        "--bind-interfaces",
    )
    forward = (f"--listen-address={LAPTOP}", f"--server=/home.example.com/198.51.100.3#{LAN_DNS_PORT}")
    (tmp_path / "resolv.conf").write_text(f"nameserver {LAPTOP}\n")
    browse = f"mount --bind {tmp_path}/resolv.conf /etc/resolv.conf && curl -s -m5 --noproxy '*' http://{PHOTOS}/"

    def dig(*arguments: str) -> str:
        return net.lab.execute(SWITCH, "dig", "+time=2", "+tries=1", *arguments).stdout

    weave_dns = ("@198.51.100.3", "-p", str(LAN_DNS_PORT))
    net.until(lambda: dig(*weave_dns, "+short", "a.b.apps.home.example.com"), f"{EXTERNAL_IP}\n".__eq__, "no wildcard")
    with probes.run_in_background(net.lab, SWITCH, *dnsmasq, *forward):
        laptop = ("unshare", "--mount", "sh", "-c", browse)
        net.until(lambda: net.lab.execute(SWITCH, *laptop).stdout, "photos1".__eq__, "the laptop gets no page")
    assert "status: REFUSED" in dig(*weave_dns, "www.example.net")
    assert EXTERNAL_IP in lab.docker["h3"].call("exec", "photos1", "nslookup", "-type=a", PHOTOS).stdout
    pi_hole = ("run", "--rm", IMAGE, "nslookup", "-type=a", f"-port={LAN_DNS_PORT}", PHOTOS, "198.51.100.3")
    assert EXTERNAL_IP in lab.docker["h3"].call(*pi_hole).stdout


def test_a_host_and_its_containers_reach_its_published_port_and_the_names_of_a_rule(
    lab: DockerHosts, tmp_path: Path
) -> None:
    """h1 publishes port 8000 of a container on h3. A client on h1 may connect only to some names."""
    net, docker, host_ip = lab.net, lab.docker["h1"], TRAEFIKS[0]
    ensure_photos(lab, "h3", "photos1")
    net.weave("h1", "sites", "domain", "add", "home.example.com")
    net.weave("h1", "service", "add", "album", "8000:80", "--of=photos/web", "--publish=h1")
    start(docker, "agent", "agent/web", {"weave.egress": f"{PHOTOS}:80, vps.example.com:8000"})
    net.weave("h1", "dns", "add", host_ip, "-h", "vps.example.com")

    def fetch(url: str, timeout_s: int = 5) -> str:
        return docker.call("exec", "agent", "timeout", str(timeout_s), "wget", "-qO-", url).stdout

    def fetch_from_bridge(server: str) -> str:
        wget = ("wget", "-qO-", f"--header=Host: {PHOTOS}", server)
        return docker.call("run", "--rm", "--network=plain", IMAGE, "timeout", "5", *wget).stdout

    def fetch_on_host() -> str:
        return net.lab.execute("h1", "curl", "-sm5", "--noproxy", "*", f"{host_ip}:8000").stdout

    try:
        for url in (PHOTOS, "vps.example.com:8000"):
            net.until(partial(fetch, url), "photos1".__eq__, f"{url} is blocked", SETTLE_S)
        net.weave("h1", "dns", "add", EXTERNAL_IP, "-h", "same-ip.example.com")
        assert "tcp/80: allowed" in net.weave("h1", "policy", "trace", "agent", "same-ip.example.com", "80")
        docker.run("network", "create", "plain")
        for server in (EXTERNAL_IP, f"{host_ip}:8000"):
            net.until(partial(fetch_from_bridge, server), "photos1".__eq__, f"{server} does not reply", SETTLE_S)
        assert not fetch("traefik1:8080/api/version", timeout_s=1)
        net.until(fetch_on_host, "photos1".__eq__, "the host does not reach its port", SETTLE_S)
        with Box(namespace(net.lab.name, "h1")).running("busybox", "httpd", "-f", "-p", "8000", "-h", str(tmp_path)):
            net.until(fetch_on_host, lambda page: "404" in page, "the host's listener does not win", SETTLE_S)
    finally:
        docker.call("rm", "-f", "agent")
        docker.call("network", "rm", "plain")
        net.weave("h1", "service", "rm", "album")


@pytest.mark.exhaustive
@pytest.mark.variant
def test_another_host_reports_a_caddy_that_has_stopped_watching(lab: DockerHosts) -> None:
    docker = lab.docker["h2"]
    start(lab.docker["h3"], "public", "public/web", {"weave.site": "public.test 80"})
    expect(lab, CADDY, "public.test", "public")
    docker.run("exec", "caddy", "sh", "-c", "mkdir -p /etc/caddy; echo 'a.test {' > /etc/caddy/own.caddy")
    lab.net.until(
        lambda: docker.call("logs", "caddy").stderr, lambda log: "unable to load" in log, "no error", SETTLE_S
    )
    docker.run("exec", "caddy", "sh", "-c", "echo '# corrected' > /etc/caddy/own.caddy")
    start(docker, "late", "late/web", {"weave.site": "late.test 80"})
    try:
        lab.net.until(lambda: OUTDATED in list_finding_codes(lab), bool, "there is no finding", SETTLE_S)
        lab.docker["h3"].run("rm", "-f", "public")
        time.sleep(FREED_HOLD_S + 2)
        start(lab.docker["h3"], "secret", "secret/web", {})
        assert request(lab.net, CADDY, "public.test") != "secret"
        docker.run("restart", "caddy")
        expect(lab, CADDY, "late.test", "late")
        lab.net.until(lambda: OUTDATED not in list_finding_codes(lab), bool, "the finding stays", SETTLE_S)
    finally:
        docker.run("rm", "-f", "late")
        lab.docker["h3"].call("rm", "-f", "public", "secret")


@pytest.mark.exhaustive
@pytest.mark.variant
def test_caddy_gets_a_change_that_precedes_the_start_of_its_watcher(lab: DockerHosts) -> None:
    """The import of a FIFO blocks a starting Caddy after it has read the Caddyfile."""
    docker, fifo = lab.docker["h2"], "/etc/caddy/fifo.caddy"
    docker.run("exec", "caddy", "sh", "-c", f"mkdir -p /etc/caddy; mkfifo {fifo}")
    docker.run("restart", "caddy")
    unblock = f"rm {fifo}; until grep -q early.test /weave/Caddyfile; do sleep 1; done; sleep 2; echo '# empty'"
    docker.run("exec", "-d", "caddy", "sh", "-c", f"({unblock}) > {fifo}")
    lab.net.until(lambda: docker.call("exec", "caddy", "ls", fifo).returncode, bool, "the FIFO is not open", SETTLE_S)
    start(docker, "early", "early/web", {"weave.site": "early.test 80"})
    try:
        expect(lab, CADDY, "early.test", "early")
    finally:
        docker.run("rm", "-f", "early")


def test_a_change_of_another_site_keeps_the_websockets_through_caddy(lab: DockerHosts) -> None:
    docker = lab.docker["h3"]
    upgrade = r"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
    server = ("nc", "-ll", "-p80", "-e", "sh", "-c", f"read request; printf '{upgrade}'; cat")
    site = ("--name=chat", "--network=proxy", "--label=weave.site=chat.test 80")
    docker.run("run", "-d", "--stop-signal=KILL", *site, IMAGE, *server)
    start(docker, "wiki", "wiki/web", {"weave.site": "wiki.test 80"})
    try:
        expect(lab, CADDY, "wiki.test", "wiki")
        command, environment = lab.net.lab.command(SWITCH, ["timeout", "120", "busybox", "nc", *CADDY.split(":")])
        with subprocess.Popen(command, env=environment, stdin=PIPE, stdout=PIPE, bufsize=0) as client:
            client.stdin.write(
                b"GET / HTTP/1.1\r\nHost: chat.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
            )
            assert b" 101 " in client.stdout.readline()
            docker.run("rm", "-f", "wiki")
            expect(lab, CADDY, "wiki.test", "")
            client.stdin.write(b"still open\n")
            assert b"still open\n" in client.stdout
            client.terminate()
    finally:
        docker.call("rm", "-f", "chat", "wiki")


def test_a_device_on_the_lan_is_a_site(lab: DockerHosts, tmp_path: Path) -> None:
    (tmp_path / "index.html").write_text("nas")
    with Box(namespace(lab.net.lab.name, SWITCH)).running("busybox", "httpd", "-f", "-p", "5000", "-h", str(tmp_path)):
        add = ("service", "add", "nas", "80:5000", f"--to={LAPTOP}", "--via=h3", "--site=nas.test")
        assert "--site-network" in lab.net.refused("h1", *add)
        lab.net.weave("h1", *add, "--site-network=internal")
        wait_for_state(lab, "via-nas", "isolated")
        lab.net.weave("h1", *add, "--site-network=proxy")
        for server in (*TRAEFIKS, CADDY):
            expect(lab, server, "nas.test", "nas")
        expect_check(lab, "nas.test", "3 requests answered")
    wait_for_state(lab, "via-nas", "unhealthy")
    lab.net.weave("h1", "service", "rm", "nas")
    expect(lab, TRAEFIKS[0], "nas.test", "404 page not found")


def test_a_rolling_replacement_loses_no_request(lab: DockerHosts) -> None:
    ensure_photos(lab, "h3", "photos1")
    with continuous_requests(lab, EXTERNAL_IP, CADDY) as responses:
        start_photos(lab, "h2", "photos2")
        wait_for_state(lab, "photos2", "up")
        lab.net.weave("h1", "sites", "drain", "photos1")
        lab.docker["h3"].run("rm", "-f", "photos1")
        ensure_photos(lab, "h2", "photos2")
    print(f"rolling replacement: {len(responses)} requests")
    assert set(responses) == {"photos1", "photos2"}


def test_the_proxies_keep_their_routes_while_their_router_restarts(lab: DockerHosts) -> None:
    ensure_photos(lab, "h2", "photos2")
    with continuous_requests(lab, *TRAEFIKS, CADDY) as responses:
        lab.net.lab.kill("h2", signal.SIGKILL)
        lab.net.lab.start("h2")
        start(lab.docker["h3"], "blog", "blog/web", {"weave.site": "blog.test 80"})
        for server in (*TRAEFIKS, CADDY):
            expect(lab, server, "blog.test", "blog")
    assert set(responses) == {"photos2"}


def test_requests_succeed_again_after_a_power_cut(lab: DockerHosts) -> None:
    ensure_photos(lab, "h2", "photos2")
    ensure_photos(lab, "h3", "photos3")
    lab.net.inside("h3", "ip", "link", "set", "eth0", "down")

    def request_all() -> str:
        responses = (request(lab.net, server, PHOTOS, timeout_s=1) for server in (EXTERNAL_IP, *TRAEFIKS, CADDY) * 3)
        return next((response for response in responses if response != "photos2"), "photos2")

    expect_within(lab.net, 15, "after a power cut", request_all, "photos2")

"""Commands against a router: their requests, output and exit status."""

import json
import subprocess
from pathlib import Path
from unittest.mock import patch

import pytest

from tests.unit.api.fake import C1, ME, FakeControl
from tests.unit.api.reports import GOLDEN, OVERVIEW
from tests.unit.cli.conftest import Run, json_keys
from weave import __version__
from weave.api.control import ContainerAttachment
from weave.cli.app import COMMANDS, LazyGroup, weave
from weave.cli.tables import Terminal
from weave.model.addresses import parse_ip_interface

PRINTED = [
    (["status"], f"\n{OVERVIEW}\n"),
    *((["status", part], text) for part, text in GOLDEN.items()),
    (["report", "-f", "Router.Name"], f"{ME}\n"),
    (["report", "-f", "{{ .Router.Name }}"], f"{ME}\n"),
    (["report", "-f", "{{.IPAM.ActiveIPs}}"], "2\n"),
    (["report", "-f", "Router.Targets.1"], "10.0.0.9\n"),
    (["report", "-f", "Router.Targets"], '["10.0.0.10", "10.0.0.9"]\n'),
    (["version"], f"weave command {__version__}\nweave router 3.0.0\n"),
    (
        ["ps"],
        "weave:expose 7a:00:00:00:00:01 10.32.0.1/12\nblue 02:00:00:00:00:01 10.32.0.9/12\n"
        "c0ffeec0ffee 02:00:00:00:00:02 10.32.0.10/12\n",
    ),
    (["ps", "c0ffee"], "c0ffeec0ffee 02:00:00:00:00:02 10.32.0.10/12\n"),
    (["rmpeer", "h2"], "42 IPs taken over from h2\n"),
    (["expose"], "10.32.0.1\n"),
    (["expose", "10.32.0.5/12", "net:10.40.0.0/24"], "10.32.0.5 10.40.0.1\n"),
    (["dns-lookup", "c1"], "10.32.0.9\n"),
    (["dns-args"], "--dns=10.32.0.1 --dns-search=weave.local\n"),
    (["connect", "h9"], ""),
    (["forget", "10.0.0.9"], ""),
    (["prime"], ""),
    (["detach", "blue"], "10.32.0.9\n"),
    (["dns-add", "192.0.2.9", "-h", "printer"], ""),
    (["dns-remove", "192.0.2.9", "-h", "printer"], ""),
    (["dns-add", "192.0.2.9/24", "2001:db8::9", "-h", "printer"], ""),
]
WITHOUT_EFFECT = [
    (["detach", "/proc/self/ns/net"], "/proc/self/ns/net was not attached here; `weave ps` lists attached containers"),
    (["hide"], "nothing was exposed here; `weave ps weave:expose` lists exposed addresses"),
    (["hide", "10.32.0.77/12"], "10.32.0.77/12 was not exposed here; `weave ps weave:expose` lists exposed addresses"),
]


@pytest.fixture
def busy(router: FakeControl) -> FakeControl:
    """Return the router with two containers on its bridge."""
    for mac, (container, address) in enumerate([("blue", "10.32.0.9/12"), ("c0ffee" * 8, "10.32.0.10/12")], 1):
        interface = parse_ip_interface(address)
        router.held[container] = [interface]
        router.attached[container] = ContainerAttachment(
            container, "ethwe", f"02:00:00:00:00:0{mac}", (interface,), 1450
        )
    router.names.append(("blue", "c1.weave.local.", C1))
    return router


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "text"), PRINTED, ids=lambda value: " ".join(value) if isinstance(value, list) else ""
)
def test_prints(words: list[str], text: str, busy: FakeControl, run: Run) -> None:
    result = run(*words)
    assert (result.exit_code, result.stdout, result.stderr) == (0, text, "")


def test_status_dns_explains_a_name(busy: FakeControl, run: Run) -> None:
    found = run("status", "dns", "c1")
    assert (found.exit_code, found.stderr) == (0, "")
    assert found.stdout.startswith("c1.weave.local. has the addresses 10.32.0.10 and 10.32.0.9.\n")
    missing = run("status", "dns", "c9", "--json")
    assert (missing.exit_code, missing.stderr) == (1, "weave: c9 does not resolve\n")
    assert json.loads(missing.stdout)["Reasons"][0] == "c9.weave.local is not registered."


@pytest.mark.parametrize(
    ("words", "line"), WITHOUT_EFFECT, ids=lambda value: " ".join(value) if isinstance(value, list) else ""
)
def test_a_no_op_is_reported_and_exits_with_0(words: list[str], line: str, busy: FakeControl, run: Run) -> None:
    """Scripts repeat these, people mistype them."""
    result = run(*words)
    assert (result.exit_code, result.stdout, result.stderr) == (0, "", f"weave: {line}\n")


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        ["status"],
        ["status", "peers"],
        ["report"],
        ["version"],
        ["ps"],
        ["rmpeer", "h2"],
        ["expose"],
        ["hide"],
        ["dns-lookup", "c1"],
        ["detach", "/proc/self/ns/net"],
        ["attach", "/proc/self/ns/net"],
    ],
)
def test_prints_json_for_programs(words: list[str], busy: FakeControl, run: Run) -> None:
    for option in [[]] if words == ["report"] else [["--json"], ["-o", "json"]]:
        result = run(*words, *option)
        assert (result.exit_code, result.stderr) == (0, "")
        json.loads(result.stdout)


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        ["invite"],
        ["version"],
        ["rmpeer", "h2"],
        ["expose"],
        ["hide"],
        ["dns-lookup", "c1"],
        ["detach", "/proc/self/ns/net"],
        ["attach", "/proc/self/ns/net"],
    ],
)
def test_answers_have_keys_of_one_style(words: list[str], busy: FakeControl, run: Run) -> None:
    """Reports have those of Weave Net instead."""
    keys = json_keys(run(*words, "--json").stdout)
    assert keys
    assert all(key == key.lower() and key.isidentifier() for key in keys)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        (["ps", "bl"], "weave: no container bl is attached here; `weave ps` lists attached containers\n"),
        (
            ["detach", "nope"],
            "weave: there is no container 'nope' on this host; `weave ps` lists attached containers\n",
        ),
        (["forget", "h99"], "weave: h99 is not a configured peer; `weave status targets` lists all configured peers\n"),
        (["rmpeer", "h3"], "weave: no peer is called h3\n"),
        (["connect", "bad"], "weave: 'bad' is no host; write name or address, optionally :port\n"),
        (["dns-lookup", "c7"], "weave: no address is known for c7; `weave status dns` lists the names\n"),
        (["report", "-f", "Router.Nam"], "weave: the report has no field 'Nam' at this level; the keys are "),
        (["report", "-f", "Router.Targets.9"], "weave: invalid field selector: '9' should be a list index below 2\n"),
        (["report", "-f", "Version.x"], "weave: invalid field selector: the value '3.0.0' has no field 'x'\n"),
        (["attach", "nothing"], "weave: there is no container 'nothing': specify a network namespace"),
        (["attach", "10.32.0.5", "/proc/self/ns/net"], "weave: '10.32.0.5' is not an address argument: write "),
        (["launch"], "weave: weave is already running; you can stop it with `weave stop`.\n"),
        (["dns-add", "192.0.2.999", "-h", "foo"], "weave: '192.0.2.999' is not an IP address\n"),
        (["dns-add", "192.0.2.9/99", "-h", "foo"], "weave: '192.0.2.9/99' is not an address with a prefix length: "),
        (["dns-remove", "2001:db8::9::1"], "weave: '2001:db8::9::1' is not an IP address\n"),
        (["attach", ""], "weave: the name of the container is empty\n"),
        (["lab", "logs", "h9"], "weave: h9 has no log; `weave lab ls` lists the hosts\n"),
    ],
)
def test_an_api_error_is_one_line_and_status_1(words: list[str], complaint: str, busy: FakeControl, run: Run) -> None:
    result = run(*words)
    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr.startswith(complaint)
    assert result.stderr.count("\n") == 1


@pytest.mark.parametrize(
    "words",
    [
        ["frobnicate"],
        ["status", "weather"],
        ["status", "--what"],
        ["connect"],
        ["forget"],
        ["rmpeer"],
        ["attach"],
        ["detach"],
        ["dns-add"],
        ["dns-add", "192.0.2.9"],
        ["dns-add", "a", "b"],
        ["dns-lookup"],
        ["stop", "now"],
        ["dns-lookup", ""],
        ["status", "peers", "c1"],
        ["status", "dns", "c1", "--watch"],
        ["prime", "--timeout", "0"],
        ["status", "-o", "xml"],
        ["launch", "--port"],
        ["launch", "--bogus"],
    ],
)
def test_wrong_usage_is_status_2(words: list[str], socket_path: Path, run: Run) -> None:
    assert run(*words).exit_code == 2


@pytest.mark.parametrize(
    "words",
    [
        ["status"],
        ["report"],
        ["ps"],
        ["stop"],
        ["connect", "h9"],
        ["attach", "/proc/self/ns/net"],
        ["reset"],
        ["prime"],
    ],
)
def test_without_a_router_every_command_explains_how_to_start_one(
    words: list[str], socket_path: Path, run: Run
) -> None:
    result = run(*words)
    assert (result.exit_code, result.stdout) == (1, "")
    assert str(socket_path) in result.stderr
    assert "weave launch" in result.stderr
    assert result.stderr.count("\n") == 1


def test_version_needs_no_router(socket_path: Path, run: Run) -> None:
    assert run("version").stdout.splitlines() == [f"weave command {__version__}", "weave router is not running"]


@pytest.mark.parametrize("words", [["version"], ["version", "--json"]])
def test_version_distinguishes_an_unreachable_router_from_none(words: list[str], socket_path: Path, run: Run) -> None:
    for failure, running in ((ConnectionRefusedError(), True), (PermissionError(), False), (TimeoutError(), False)):
        with patch("socket.socket.connect", side_effect=failure):
            result = run(*words)
        assert (result.exit_code == 0) is running
        assert ("not running" in result.stdout or '"router": null' in result.stdout) is running
    assert "did not answer" in result.stderr


def test_socket_option_wins_over_the_environment(
    router: FakeControl, socket_path: Path, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WEAVE_SOCKET", "/nowhere/at/all")
    assert run("--socket", str(socket_path), "status").exit_code == 0


def test_status_of_a_router_that_is_not_ready_is_shown_with_status_1(router: FakeControl, run: Run) -> None:
    router.is_ready = False
    result = run("status", "targets")
    assert (result.exit_code, result.stdout) == (1, GOLDEN["targets"])
    assert "not ready yet" in result.stderr


def test_connect_replaces_targets(router: FakeControl, run: Run) -> None:
    run("connect", "a", "b:1")
    run("connect", "--replace", "c")
    assert router.targets == ["c"]
    run("connect", "--replace")
    assert router.targets == []


def test_rmpeer_does_what_it_can_and_fails_if_any_fails(router: FakeControl, run: Run) -> None:
    result = run("rmpeer", "x", "h2", "y")
    assert (result.exit_code, result.stdout) == (1, "42 IPs taken over from h2\n")
    assert sorted(result.stderr.splitlines()) == ["weave: no peer is called x", "weave: no peer is called y"]


@pytest.mark.slow
def test_prime_gives_up_after_its_timeout(router: FakeControl, run: Run) -> None:
    import trio

    router.primed = trio.Event()
    result = run("prime", "--timeout", "1")
    assert result.exit_code == 1
    assert "within 1 s; `weave status ipam` shows the reason" in result.stderr


@pytest.fixture
def ended_pid(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use an exited process as the router: the fake router runs in the test process, which keeps running."""
    child = subprocess.Popen(["true"])
    child.wait()
    monkeypatch.setattr("weave.api.client.peer_pid", lambda _path: child.pid)


@pytest.mark.usefixtures("ended_pid")
def test_stop_waits_for_the_end(router: FakeControl, run: Run) -> None:
    assert run("stop").exit_code == 0
    assert "weave launch" in run("status").stderr
    assert not router.wiped


def test_stop_fails_if_the_process_does_not_exit(
    router: FakeControl, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weave.cli.host.lifecycle.END_DEADLINE_S", 0.3)
    result = run("stop")
    assert result.exit_code == 1
    assert "is still running" in result.stderr


@pytest.mark.usefixtures("ended_pid")
def test_reset_hands_over_addresses_before_it_wipes(router: FakeControl, run: Run) -> None:
    assert run("reset").exit_code == 0
    assert (router.surrendered, router.wiped) == (True, True)


def test_attach_passes_everything_on(router: FakeControl, run: Run) -> None:
    result = run(
        "attach",
        "10.32.0.5/12",
        "net:10.40.0.0/24",
        "/proc/self/ns/net",
        "--name",
        "c1",
        "--fqdn",
        "c2.x.",
        "--interface",
        "eth0",
        "--mac",
        "02:42:ac:11:00:02",
        "--mtu",
        "1400",
        "--default-route",
        "--no-multicast-route",
        "--label",
        "app=web",
    )
    assert result.stdout == "10.32.0.5 10.40.0.1\n"
    spec = router.specs[0]
    assert spec.fqdns == ("c1.weave.local.", "c2.x.")
    assert (spec.interface, spec.mac, spec.mtu) == ("eth0", "02:42:ac:11:00:02", 1400)
    assert (spec.default_route, spec.multicast_route) == (True, False)
    assert spec.labels == {"app": "web"}


def test_attach_without_dns_registers_nothing(router: FakeControl, run: Run) -> None:
    run("attach", "--without-dns", "--name", "c1", "/proc/self/ns/net")
    assert router.specs[0].fqdns == ()


def test_attach_where_names_are_off(router: FakeControl, run: Run) -> None:
    router.the_report["DNS"] = None
    assert run("attach", "/proc/self/ns/net").exit_code == 0
    assert "runs without DNS" in run("attach", "--name", "c1", "/proc/self/ns/net").stderr


def test_expose_can_leave_masquerading_out(router: FakeControl, run: Run) -> None:
    run("expose", "--without-masquerade", "-h", "h1")
    assert router.masquerade is False
    assert [name for _, name, _ in router.names] == ["h1.weave.local."]


def test_dns_add_of_a_container_takes_its_addresses(busy: FakeControl, run: Run) -> None:
    assert run("dns-add", "blue", "-h", "db").exit_code == 0
    assert ("blue", "db.weave.local.", C1) in busy.names
    run("dns-remove", "blue")
    assert all(container != "blue" for container, _, _ in busy.names)


def test_dns_add_finds_the_addresses_of_every_interface(router: FakeControl, run: Run) -> None:
    """A runtime's interfaces are held under `container/interface`."""
    interface = parse_ip_interface("10.32.0.9/12")
    router.held["c1/eth0"] = [interface]
    router.attached["c1"] = ContainerAttachment("c1", "eth0", "02:00:00:00:00:01", (interface,), 1450)
    assert run("dns-add", "c1", "-h", "hello").stderr == ""
    assert router.names == [("c1", "hello.weave.local.", interface.ip)]


def test_dns_add_takes_addresses_that_are_held_for_no_interface(router: FakeControl, run: Run) -> None:
    router.held["c1"] = [parse_ip_interface("10.32.0.9/12")]
    assert run("dns-add", "c1", "-h", "hello").exit_code == 0
    assert router.names == [("c1", "hello.weave.local.", C1)]
    assert run("dns-add", "c2", "-h", "hello").stderr == "weave: c2 holds no address\n"


def test_root_help_lists_every_command_that_is_there(run: Run) -> None:
    text = run("help", "--all").stdout
    assert isinstance(weave, LazyGroup)
    assert run("help").stdout == run("--help").stdout
    there = [line.split()[0] for line in text.splitlines() if line.startswith("  ") and line.split()]
    assert {"launch", "status", "attach"} <= set(there)


def test_the_short_help_has_the_commands_of_the_first_week_and_fits_a_screen(run: Run) -> None:
    lines = run("--help").stdout.splitlines()
    assert {"provision", "compose", "status", "check", "notify"} <= {line.split()[0] for line in lines if line}
    assert len(lines) <= 24


@pytest.mark.parametrize(
    ("name", "advice"),
    [("status", "`ssh -t HOST sudo weave status`"), ("check", "run this command on a host through `ssh -t HOST sudo`")],
)
def test_a_machine_without_a_router_points_to_a_host(name: str, advice: str, run: Run, tmp_path: Path) -> None:
    result = run("--socket", str(tmp_path / "missing.sock"), name)
    assert result.exit_code == 1
    assert advice in result.output


@pytest.mark.parametrize("name", [name for name in COMMANDS if name != "router"])
def test_help_of_every_command_has_an_example(name: str, run: Run) -> None:
    result = run(name, "--help")
    assert result.exit_code == 0
    assert f"Example: weave {name}" in result.stdout


def test_router_takes_its_own_help(monkeypatch: pytest.MonkeyPatch, run: Run) -> None:
    called: list[list[str]] = []

    def execve(program: str, words: list[str], environment: dict[str, str]) -> None:
        called.append([*words, environment["WEAVE_PASSWORD"]])

    monkeypatch.setattr("os.execve", execve)
    run("router", "--help", "--password", "secret", "192.0.2.1")
    assert called[0][1:] == ["-P", "-m", "weave.router", "--help", "192.0.2.1", "secret"]


def test_dns_args_are_refused_where_no_names_are_answered(router: FakeControl, run: Run) -> None:
    router.the_report["DNS"] = None
    result = run("dns-args")
    assert (result.exit_code, result.stdout) == (1, "")
    assert "this router runs without DNS" in result.stderr


@pytest.mark.parametrize(
    ("words", "meant"),
    [
        (["stauts"], "there is no command `stauts`; did you mean `status`?"),
        (
            ["status", "pers"],
            "`pers` is not one of targets, connections, peers, dns, ipam, endpoints, links, routes, services; "
            "did you mean `peers`?",
        ),
        (["lab", "haal"], "there is no command `haal`; did you mean `heal`?"),
        (["help", "link-dwn"], "there is no command or finding `link-dwn`; did you mean `link-down`?"),
        (["help", "dns", "lokup"], "there is no command `lokup`; did you mean `lookup`?"),
        (["lab", "dwon"], "there is no command `dwon`"),
        (["peer"], "there is no command `peer`; did you mean `peers`?"),
        (["rmpeers"], "there is no command `rmpeers`; did you mean `peers`?"),
        (["policy", "tace"], "there is no command `tace`; did you mean `trace`?"),
        (["qqq"], "there is no command `qqq`"),
    ],
)
def test_mistyped_commands_get_a_suggestion(words: list[str], meant: str, run: Run) -> None:
    result = run(*words)
    assert (result.exit_code, result.stderr.strip().splitlines()[-1]) == (2, f"Error: {meant}")


def test_help_and_version_have_the_conventional_spellings(run: Run) -> None:
    assert run("-h").stdout == run("--help").stdout
    assert run("status", "-h").stdout.startswith("Usage: weave status")
    assert run("--version").stdout == f"weave {__version__}\n"


def test_on_a_terminal_the_columns_have_headings(busy: FakeControl, run: Run) -> None:
    with patch("weave.cli.status.commands.detect_terminal", return_value=Terminal(80)):
        assert run("ps").stdout.splitlines()[:2] == [
            "CONTAINER     INTERFACE  MAC                ADDRESSES",
            "weave:expose  weave      7a:00:00:00:00:01  10.32.0.1/12",
        ]


@pytest.mark.parametrize("command", ["attach", "expose", "dns-add", "status"])
def test_h_alone_prints_help(command: str, run: Run) -> None:
    done = run(command, "-h")
    assert (done.exit_code, done.stdout) == (0, run(command, "--help").stdout)


def test_attach_by_another_plugin(router: FakeControl, run: Run, tmp_path: Path) -> None:
    conf = tmp_path / "lan.conf"
    conf.write_text('{"name": "lan", "type": "macvlan"}')
    words = ("attach", "192.168.7.9/24", "/proc/self/ns/net", "--plugin", str(conf))
    assert run(*words).stdout == "192.168.7.9\n"
    assert run("ps").stdout.splitlines()[-1].endswith(" 02:00:00:00:00:09 192.168.7.9/24 lan@net1")
    assert "put other settings in" in run(*words, "--mtu", "1400").stderr
    conf.write_text("{")
    assert f"{conf} is not JSON" in run(*words).stderr


def test_dns_rm_warns_of_a_name_of_another_host(router: FakeControl, run: Run) -> None:
    record = router.report()["DNS"]["Entries"][0]
    result = run("dns", "rm", record["Address"], record["ContainerID"], "-h", record["Hostname"])
    assert (result.exit_code, f"is registered by the peer {record['Origin']}" in result.stderr) == (0, True)
    assert not run("dns", "rm", "192.0.2.9", "-h", record["Hostname"]).stderr

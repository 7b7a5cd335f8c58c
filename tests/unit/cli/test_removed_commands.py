"""Commands as people used them with Weave Net: each works, or says in one line what to use now and fails.

The router of these tests runs already, so `weave launch` with options that are understood says just that.
"""

import shlex
import subprocess
import sys

import pytest

from tests.unit.api.fake import FakeControl
from tests.unit.cli.conftest import Run
from weave.cli import removed_commands as weave_net
from weave.cli.app import COMMANDS
from weave.config.options import build_parser
from weave.mesh.handshake.reasons import RefusalReason

RUNS = "weave is already running; you can stop it with `weave stop`"
PROXY = "there is no Docker API proxy"
TABLE = [
    # still there
    ("launch", 1, RUNS),
    ("launch host1 host2", 1, RUNS),
    ("launch --password wfvAwt7sj host1", 1, RUNS),
    ("launch --ipalloc-range 10.9.0.0/16 --ipalloc-default-subnet 10.9.1.0/24 host1", 1, RUNS),
    ("launch --ipalloc-init consensus=3", 1, RUNS),
    ("launch --ipalloc-init observer --no-dns --no-discovery host1", 1, RUNS),
    ("launch --trusted-subnets 192.0.2.0/24 --nickname h1 --log-level=debug --conn-limit 100", 1, RUNS),
    ("launch --dns-domain service.consul. --metrics-addr=0.0.0.0:21049", 1, RUNS),
    ("connect host2", 0, ""),
    ("connect --replace host2 host3", 0, ""),
    ("forget 10.0.0.9", 0, ""),
    ("status", 0, "       Service: router\n"),
    ("status ipam", 0, "IPs ("),
    ("report -f {{.DNS.Domain}}", 0, "weave.local."),
    ("report -f '{{json .DNS}}'", 1, "use `weave report | jq`"),
    ("expose -h host1.weave.local", 0, "10.32.0.1"),
    ("expose 10.2.1.102/24", 0, "10.2.1.102"),
    ("attach 10.2.1.27/24 /proc/self/ns/net", 0, "10.2.1.27"),
    ("attach net:10.2.2.0/24 net:default /proc/self/ns/net", 0, "10.2.2.1"),
    ("attach --rewrite-hosts no-such-container", 1, "there is no container 'no-such-container'"),
    ("dns-add 10.2.1.27 -h db.weave.local", 0, ""),
    ("dns-args", 0, "--dns=10.32.0.1 --dns-search=weave.local"),
    ("ps weave:expose", 0, "weave:expose 7a:00:00:00:00:01"),
    ("hide", 0, "nothing was exposed"),
    ("rmpeer h2", 0, "42 IPs taken over from h2"),
    ("version", 0, "weave router"),
    # gone
    ("env", 1, PROXY),
    ("env --restore", 1, PROXY),
    ("config", 1, PROXY),
    ("setup", 1, "run `weave launch`, or `weave install` for a service"),
    ("setup-cni", 1, "docs/runtimes.md"),
    ("run --with-dns 10.2.1.1/24 --name=pong -d ubuntu", 1, "`weave attach CONTAINER`"),
    ("restart c1", 1, "`weave attach CONTAINER`"),
    ("start c1", 1, "`weave attach CONTAINER`"),
    ("launch-router --ipalloc-init consensus=3 host1", 1, "run `weave launch` with the same options"),
    ("launch-proxy --rewrite-inspect", 1, PROXY),
    ("launch-plugin", 1, "including Docker's network driver"),
    ("stop-router", 1, "run `weave stop`"),
    ("create-bridge", 1, "`weave launch` creates the bridge"),
    ("--local launch", 1, "omit it"),
    ("launch --no-restart host1", 2, "`weave install` creates a service"),
    ("launch --init-peer-count 3", 2, "--ipalloc-init consensus=N"),
    ("launch --plugin=false --proxy=false host1", 2, "--docker auto or --docker off"),
    ("launch --no-rewrite-hosts", 2, PROXY),
    ("launch -password wfvAwt7sj host1", 2, "-password needs two dashes: --password"),
    ("launch -iprange 10.2.3.0/24", 2, "--ipalloc-range CIDR"),
    ("launch --name ::1 host1", 2, "--nickname NAME sets the displayed name"),
    ("launch --resume", 2, "always stored"),
    ("launch --dns-listen-address 172.17.0.1:53", 2, "DNS listens on the bridge"),
    ("launch --token=0123456789abcdef", 2, "`weave invite` lets a host join"),
    ("router --no-fastdp", 2, "--no-vxlan"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("line", "status", "says"), TABLE, ids=[line for line, _, _ in TABLE])
def test_a_weave_net_command_works_or_names_its_replacement(
    line: str, status: int, says: str, router: FakeControl, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    if "--password " in line:  # the command would re-execute itself to hide the password
        monkeypatch.setenv("WEAVE_PASSWORD", "wfvAwt7sj")
        line = line.replace("--password wfvAwt7sj ", "")
    done = run(*shlex.split(line))
    assert (done.exit_code, says in done.output) == (status, True), done.output
    assert "wfvAwt7sj" not in done.output
    assert "0123456789abcdef" not in done.output
    if status:
        assert len(done.stderr.splitlines()) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "status", "printed"),
    [
        ("eval $({weave} env); echo went on", 1, ""),
        ('eval "$({weave} env)"; echo went on', 1, ""),
        ("eval $({weave} env --restore); echo went on", 0, "went on\n"),  # there is nothing to restore
        ('docker() {{ test "$1" = run && echo starts; }}; docker $({weave} config) run ubuntu', 1, ""),
    ],
)
@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_no_script_starts_containers_outside_of_the_network(shell: str, script: str, status: int, printed: str) -> None:
    line = script.format(weave=f"{sys.executable} -m weave")
    done = subprocess.run([shell, "-c", line], capture_output=True, text=True, check=False, timeout=60)
    assert (done.returncode, done.stdout) == (status, printed)
    assert "of Weave Net was removed" in done.stderr


@pytest.mark.slow
def test_an_interactive_shell_stays_open() -> None:
    line = f"eval $({sys.executable} -m weave env) || echo refused"
    done = subprocess.run(
        ["bash", "--norc", "-i", "-c", line],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
        stdin=subprocess.DEVNULL,
        start_new_session=True,
    )
    assert done.stdout == "refused\n"


def test_no_existing_command_is_listed_as_removed() -> None:
    known = {word for action in build_parser()._actions for word in action.option_strings}
    assert not weave_net.OPTIONS.keys() & known
    assert weave_net.COMMANDS.keys() & COMMANDS.keys() == {"config", "restart"}  # told apart by their arguments


def test_output_that_scripts_grep_for_is_unchanged() -> None:
    assert "cannot connect to ourself" in RefusalReason.SELF_CONNECTION.message

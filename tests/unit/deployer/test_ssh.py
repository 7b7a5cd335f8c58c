"""The SSH module against a real sshd and sudo."""

import pytest

from tests.unit.deployer.conftest import NEEDS_HOSTS, PASSWORD, World, write
from weave.deployer import ssh
from weave.errors import EnvironmentFailure, LocalError

pytestmark = NEEDS_HOSTS
ARGUMENTS = ("-n", "two words", "it's", '"', "$(touch /run/injected)", "`id`; *", "line\nbreak", "")


def answer_prompts(monkeypatch: pytest.MonkeyPatch, *passwords: str) -> list[str]:
    subjects: list[str] = []
    monkeypatch.setattr(ssh, "_read_password", lambda subject: subjects.append(subject) or passwords[len(subjects) - 1])
    return subjects


def test_each_kind_of_user_becomes_root_with_one_prompt(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    users = {"a": "root", "b": "anna", "c": "bob", "d": "anna"}
    for name, user in users.items():
        world.add_host(name, user)
    subjects = answer_prompts(monkeypatch, PASSWORD)
    with ssh.connect(list(users)) as hosts:
        for host in hosts:
            result = host.run("test", 'id -u; cat; printf "<%s>" "$@"', *ARGUMENTS, stdin=b"input\n")
            assert result.stdout == "0\ninput\n" + "".join(f"<{argument}>" for argument in ARGUMENTS)
    assert subjects == ["b, d"]


def test_a_host_with_another_password_gets_its_own_prompt(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.add_host("a", "anna")
    answer_prompts(monkeypatch, "wrong", PASSWORD)
    with ssh.connect(["a"]) as (host,):
        assert host.read("test", "id -u") == "0\n"


def test_a_user_who_may_not_use_sudo_is_an_error(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.add_host("a", "eve")
    answer_prompts(monkeypatch, PASSWORD, "")
    with (
        pytest.raises(LocalError, match=r"a: cannot run sudo: eve is not in the sudoers.*Log in as root"),
        ssh.connect(["a"]),
    ):
        pass


def test_the_configuration_cannot_forward_the_agent_or_replace_the_command(world: World) -> None:
    world.add_host("a")
    with world.ssh_config.open("a") as config:
        config.write("ForwardAgent yes\nRemoteCommand false\nRequestTTY force\n")
    with ssh.connect(["a"]) as (host,):
        assert host.read("test", "test -t 0 || echo no terminal") == "no terminal\n"
        assert host.read_hostname() == "a.example"
        assert "forwardagent no" in host._run_ssh("test", host._ssh_argv("-G")).stdout


def test_a_failure_names_the_host_and_the_step_without_escape_sequences(world: World, capsys) -> None:
    world.add_host("a")
    with ssh.connect(["a"]) as (host,):
        with pytest.raises(EnvironmentFailure, match=r"^a: cannot do it: \[2Jwhy$"):
            host.perform("do it", r"printf 'detail\n\033[2Jwhy\n' >&2; false; echo unreached")
        with pytest.raises(EnvironmentFailure, match="a: cannot wait: no result within"):
            host.run("wait", "sleep 1", timeout_s=0.1)
    assert capsys.readouterr().out == "a: do it\na: detail\na:  [2Jwhy\n"


def test_a_stream_passes_from_host_to_host(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.add_host("a", "anna")
    world.add_host("b")
    answer_prompts(monkeypatch, PASSWORD)
    data = bytes(range(256)) * 20_000
    with ssh.connect(["a", "b"]) as (a, b):
        assert b"".join(b.pipe("copy", "cat", stdin=a.pipe("copy", "cat", stdin=[b"", data, b"end"]))) == data + b"end"
        with pytest.raises(EnvironmentFailure, match=r"^a: cannot pack: late$"):
            list(b.pipe("unpack", ":", stdin=a.pipe("pack", "head -c 9000000 /dev/zero; echo late >&2; false")))
        with pytest.raises(EnvironmentFailure, match=r"^b: cannot unpack: full$"):
            list(b.pipe("unpack", "echo full >&2; false", stdin=[data]))
        with pytest.raises(EnvironmentFailure, match="b: cannot unpack: stalled"):
            list(b.pipe("unpack", "sleep 1", stdin=[data], stall_s=0.1))


@pytest.mark.parametrize("name", ["-oProxyCommand=false", "", "a b", "a\nb"])
def test_an_option_is_not_a_destination(name: str) -> None:
    with pytest.raises(LocalError, match="is not an ssh destination"), ssh.connect([name]):
        pass


@pytest.mark.parametrize(
    ("sshd_setting", "ssh_setting", "message"),
    [
        ("ForceCommand echo Use the account admin.; exit 142", "", "Use the account admin."),
        ("Banner /etc/hostname", "LogLevel INFO", "host-with-banner"),
        ("", "ProxyCommand sh -c 'echo the proxy refuses >&2'", "the proxy refuses"),
    ],
)
def test_the_messages_of_ssh_reach_the_operator(
    world: World, capfd, sshd_setting: str, ssh_setting: str, message: str
) -> None:
    root = world.add_host("a")
    write(root / "etc/hostname", "host-with-banner")
    write(root / "etc/sshd_config", (root / "etc/sshd_config").read_text() + sshd_setting)
    write(world.ssh_config, f"{ssh_setting}\n{world.ssh_config.read_text()}")
    with ssh.connect(["a"], optional=["a"]):
        assert message in "".join(capfd.readouterr())


@pytest.mark.parametrize(("setting", "seconds"), [("", 20), ("ConnectTimeout 45", 45)])
def test_the_timeout_of_a_login_is_the_operators_if_set(world: World, setting: str, seconds: int) -> None:
    world.add_host("a")
    write(world.ssh_config, f"{setting}\n{world.ssh_config.read_text()}")
    with ssh.connect(["a"]) as (host,):
        assert f"connecttimeout {seconds}" in host._read_settings()

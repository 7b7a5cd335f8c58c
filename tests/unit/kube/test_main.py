"""`weave-kube` as a process: its startup errors, and its shutdown on a signal."""

import os
import signal
import subprocess
import sys

import pytest

from weave.errors import LocalError
from weave.kube.main import has_second_password, router_environment
from weave.kube.node.options import parse_options

COMMAND = [sys.executable, "-P", "-c", "from weave.kube.main import main; main()"]
DEADLINE_S = 60


def environment(**changes):
    kept = {
        name: value
        for name, value in os.environ.items()
        if name not in ("KUBECONFIG", "KUBERNETES_SERVICE_HOST", "NODE_NAME")
    }
    return {**kept, **changes}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "environ", "sentence"),
    [
        (["agent"], {}, "NODE_NAME"),
        (["agent"], {"NODE_NAME": "n1"}, "--kubeconfig"),
        (["router"], {"NODE_NAME": "n1", "EXTRA_ARGS": "--wipe"}, "--wipe cannot be used here"),
    ],
)
def test_what_cannot_be_is_one_sentence(words, environ, sentence):
    done = subprocess.run(
        [*COMMAND, *words], env=environment(**environ), capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )
    assert done.returncode == 1
    assert sentence in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize(("content", "is_there"), [(None, False), ("", False), ("\n", False), ("new", True)])
def test_second_password_is_one_that_is_not_empty(tmp_path, content, is_there):
    file = tmp_path / "accept"
    if content is not None:
        file.write_text(content)
    assert has_second_password(parse_options(["router", "--accept-file", str(file)], {"NODE_NAME": "n1"})) is is_there


@pytest.mark.slow
@pytest.mark.parametrize("command", ["agent", "router"])
def test_process_exits_on_sigterm_while_the_api_server_is_down(tmp_path, closed_port, command):
    kubeconfig = tmp_path / "config"
    kubeconfig.write_text(
        """
current-context: c
contexts: [{name: c, context: {cluster: k, user: u}}]
clusters: [{name: k, cluster: {server: "https://127.0.0.1:PORT"}}]
users: [{name: u, user: {}}]
""".replace("PORT", str(closed_port))
    )
    words = [
        command,
        "--kubeconfig",
        str(kubeconfig),
        "--state-dir",
        str(tmp_path / "state"),
        "--socket",
        str(tmp_path / "weave.sock"),
        "--ready-file",
        str(tmp_path / "ready"),
        "--npc-socket",
        str(tmp_path / "npc.sock"),
        "--cni-conf",
        str(tmp_path / "net.d"),
    ]
    with subprocess.Popen(
        [*COMMAND, *words], env=environment(NODE_NAME="n1"), stderr=subprocess.PIPE, text=True
    ) as process:
        assert process.stderr is not None
        assert "all attempts to connect" in process.stderr.readline()
        process.send_signal(signal.SIGTERM)
        process.communicate(timeout=DEADLINE_S)
    assert process.returncode == 0


def test_the_router_gets_the_mounted_password_verbatim(tmp_path):
    options = parse_options(["router", f"--secret-file={tmp_path}/password"], {"NODE_NAME": "n1"})
    assert router_environment(options, {"A": "1"}) == {"A": "1"}
    (tmp_path / "password").write_text("secret\n")
    assert router_environment(options, {"A": "1"}) == {"A": "1", "WEAVE_PASSWORD": "secret\n"}


def test_no_router_starts_without_a_required_password(tmp_path):
    options = parse_options(["router", f"--secret-file={tmp_path}/password", "--require-secret"], {"NODE_NAME": "n1"})
    with pytest.raises(LocalError, match="has no key `password`"):
        router_environment(options, {})

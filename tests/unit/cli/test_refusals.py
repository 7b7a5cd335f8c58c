"""Every command turns an API error into exit status 1 and one line on standard error."""

import json
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import click
import pytest

from tests.unit.cli.conftest import SHUT, Run
from weave.cli.app import weave

WITHOUT_API = {
    "install",
    "join",
    "uninstall",
    "config",
    "restart",
    "launch",
    "router",
    "logs",
    "lab",
    "demo",
    "from-weave-net",
    "provision",
    "compose",
}
"""These commands start programs or read files, and work without a router."""
ARGUMENTS = {
    "attach": "/proc/self/ns/net",
    "cluster join": "192.0.2.1",
    "cluster leave": "east",
    "cluster name": "west",
    "connect": "192.0.2.1",
    "detach": "/proc/self/ns/net",
    "dns add": "10.32.0.1 -h web.weave.local",
    "dns lookup": "web",
    "dns rm": "10.32.0.1 -h web.weave.local",
    "ping": "web",
    "dns-add": "10.32.0.1 -h web.weave.local",
    "dns-lookup": "web",
    "dns-remove": "10.32.0.1 -h web.weave.local",
    "egress add": "192.0.2.1 --from web",
    "egress rm": "192.0.2.1",
    "forget": "192.0.2.1",
    "invitations rm": "5f2c9a01",
    "notify add": "phone",
    "notify pause": "2h",
    "notify rm": "phone",
    "policy allow": "web db tcp/80",
    "policy apply": "shut.yaml",
    "policy diff": "shut.yaml",
    "policy rm": "db",
    "policy trace": "web db tcp/80",
    "policy try": "shut.yaml",
    "revoke": "h2 --yes",
    "rmpeer": "h2",
    "service add": "shop 80 --of web",
    "service drain": "shop web",
    "service rm": "shop",
    "sites allow": "git/gitea",
    "sites share": "app.example.com app login",
    "sites domain add": "example.com",
    "sites domain rm": "example.com",
    "sites drain": "web",
    "sites proxy add": "edge/traefik",
    "sites proxy rm": "edge/traefik",
    "sites release": "shop",
    "trace": "web db",
}
INPUTS = {"notify add": "https://ntfy.example.com/home"}
ERROR = "the request was refused"


@contextmanager
def refusing_server(path: Path, status: int, reason: str) -> Iterator[None]:
    """Answer each request on a unix socket with an API error."""

    class Handler(BaseHTTPRequestHandler):
        def refuse(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            body = json.dumps({"error": ERROR, "reason": reason}).encode()
            self.wfile.write(b"HTTP/1.1 %d Error\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body))

        do_GET = do_POST = do_PUT = do_DELETE = refuse  # noqa: N815 - the names that http.server calls

    with socketserver.UnixStreamServer(str(path), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.001,)).start()
        try:
            yield
        finally:
            server.shutdown()


def commands(group: click.Group) -> Iterator[str]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if group is weave and name in WITHOUT_API:
            continue
        if isinstance(command, click.Group):
            yield from (f"{name} {subcommand}" for subcommand in commands(command))
        else:
            yield name


@pytest.mark.parametrize(("status", "reason"), [(404, "not-found"), (500, "internal")])
@pytest.mark.parametrize("command", [*commands(weave), "status peers", "status dns web", "check web db"])
def test_an_api_error_is_exit_status_1(
    command: str, status: int, reason: str, run: Run, socket_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WEAVE_NPC_SOCKET", str(socket_path))
    monkeypatch.chdir(socket_path.parent)
    Path("shut.yaml").write_text(SHUT)
    with refusing_server(socket_path, status, reason):
        result = run(*command.split(), *ARGUMENTS.get(command, "").split(), stdin=INPUTS.get(command))
    assert result.exit_code == 1, result.output
    assert result.stderr.splitlines()[-1].startswith("weave: ")
    assert ERROR not in result.stdout
    assert ERROR in result.stderr

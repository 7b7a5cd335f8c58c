"""`weave notify`, against the real controller."""

import json
import subprocess
import sys
from typing import Any

import pytest
from click.testing import CliRunner, Result

from tests.unit.api.fake import FakeControl
from tests.unit.features.notify.router import FakeNotifyLoader
from weave.api.errors import Conflict
from weave.api.server.operations import ApiCall
from weave.cli.app import weave
from weave.features.notify.routes import api_operations

URL = "https://192.0.2.1/secret"
pytestmark = pytest.mark.usefixtures("router")


def notify(*arguments: str, stdin: str | bytes = "") -> Result:
    return CliRunner().invoke(weave, ["notify", *arguments], input=stdin)


def list_urls() -> list[str]:
    return [row["URL"] for row in json.loads(notify("ls", "--show-urls", "--json").stdout)["Receivers"]]


@pytest.mark.parametrize("stdin", [URL, f" {URL}\r\n\n", URL.encode("utf-8-sig"), f"{URL}\r\n".encode("utf-16")])
def test_the_url_comes_from_standard_input_and_is_shown_only_on_request(stdin: str | bytes) -> None:
    assert notify("add", "phone", stdin=stdin).exit_code == 0
    assert "phone" in notify("ls").stdout
    assert "secret" not in notify("ls").stdout + notify("ls", "--json").stdout
    assert list_urls() == [URL]


@pytest.mark.parametrize(
    ("arguments", "stdin", "error"),
    [
        ([URL], "", "The URL is a secret"),
        (["phone"], "", "no URL was given"),
        (["phone"], b"\xff\xff", "not a URL in UTF-8"),
        (["phone"], f"{URL}\n{URL}", "printable"),
        (["phone"], URL * 1000, "at most 1024"),
        (["phone"], "http://127.0.0.1/secret", "loopback"),
        (["phone", "--heartbeat", "--format=json"], URL, "omit --format"),
    ],
    ids=["argument", "empty", "binary", "two lines", "long", "loopback", "heartbeat with a format"],
)
def test_add_refuses(arguments: list[str], stdin: str | bytes, error: str) -> None:
    result = notify("add", *arguments, stdin=stdin)
    assert result.exit_code
    assert error in result.stderr
    assert "/secret" not in result.output
    assert list_urls() == []


def test_the_number_of_receivers_is_limited() -> None:
    results = [notify("add", f"r{number}", stdin=URL) for number in (*range(16), 0, 16)]
    assert [result.exit_code for result in results] == [0] * 17 + [1]


def test_a_failed_test_does_not_skip_the_other_receivers(router: FakeControl) -> None:
    notify("add", "chat", stdin="https://192.0.2.1/down")
    notify("add", "monitor", "--heartbeat", stdin=URL)
    result = notify("test")
    assert (result.exit_code, result.stdout) == (1, "delivered to monitor\n")
    assert "the receiver chat: the receiver responded with HTTP 502" in result.stderr
    assert router.notify.delivered == [("/secret", None)]


def test_pause_resume_and_remove() -> None:
    notify("add", "phone", stdin=URL)
    notify("pause", "2h")
    assert "paused for another 2 h" in notify("ls").stdout
    notify("pause", "off")
    assert "paused" not in notify("ls").stdout
    assert [notify("rm", "phone").exit_code for _ in range(2)] == [0, 1]
    assert "there is no receiver" in notify("pause", "2h").stderr


async def test_add_needs_a_password() -> None:
    loader: Any = FakeNotifyLoader()
    [add] = (operation for operation in api_operations(loader, False) if operation.summary.startswith("Add"))
    with pytest.raises(Conflict, match="no password"):
        await add.handler(ApiCall(list, add, {"receiver": "phone"}, {"url": URL}))
    assert loader.loaded is None


def test_a_router_without_a_receiver_imports_only_the_loader() -> None:
    script = "import sys, weave.router.components; print(*sorted(m for m in sys.modules if 'features.notify.' in m))"
    imported = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout
    assert imported.split() == ["weave.features.notify.feature", "weave.features.notify.routes"]

"""`weave ui` prints the URL of the web UI, and opens a browser on a desktop."""

import json
import webbrowser
from pathlib import Path

import pytest

from tests.unit.api.fake import FakeControl
from tests.unit.cli.conftest import Run

URL = "http://127.0.0.1:6782/#token=0123456789abcdef"


@pytest.fixture(autouse=True)
def opened_urls(router: FakeControl, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Simulate a desktop and a web UI on loopback; return the URLs that are passed to the browser."""
    urls: list[str] = []

    def open_browser(url: str) -> bool:
        urls.append(url)
        return True

    router.the_report["Router"]["MetricsAddress"] = "127.0.0.1:6782"
    monkeypatch.setenv("DISPLAY", ":0")
    monkeypatch.delenv("WAYLAND_DISPLAY", raising=False)
    monkeypatch.setattr(webbrowser, "open", open_browser)
    return urls


def test_a_desktop_opens_the_browser_without_the_token_as_an_argument(run: Run, opened_urls: list[str]) -> None:
    assert run("ui").stdout == f"{URL}\n"
    (redirect,) = map(Path.from_uri, opened_urls)
    assert (f"url={URL}" in redirect.read_text(), redirect.stat().st_mode & 0o777) == (True, 0o600)


def test_the_url_works_with_a_wildcard_address_and_any_token(router: FakeControl, run: Run) -> None:
    router.the_report["Router"]["MetricsAddress"], router.ui_token = "[::]:80", "a+b&c"
    assert run("ui", "--no-browser").stdout.startswith("http://[::1]:80/#token=a%2Bb%26c\n")


def test_json_output_opens_no_browser(run: Run, opened_urls: list[str]) -> None:
    assert (json.loads(run("ui", "--json").stdout), opened_urls) == ({"url": URL}, [])


def test_a_server_without_a_display_suggests_an_ssh_tunnel(
    run: Run, opened_urls: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("DISPLAY")
    assert ("ssh -L 6782:127.0.0.1:6782 " in run("ui").stdout, opened_urls) == (True, [])


def test_a_lan_address_needs_no_ssh_tunnel(router: FakeControl, run: Run, opened_urls: list[str]) -> None:
    router.the_report["Router"]["MetricsAddress"] = "192.0.2.1:6782"
    assert (run("ui", "--no-browser").stdout, opened_urls) == (f"{URL}\n".replace("127.0.0.1", "192.0.2.1"), [])


def test_a_router_without_a_web_ui_is_an_error(router: FakeControl, run: Run) -> None:
    router.the_report["Router"]["MetricsAddress"] = ""
    done = run("ui")
    assert (done.exit_code, "the router serves no web UI" in done.stderr) == (1, True)

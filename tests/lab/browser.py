"""Drive headless Chromium through its DevTools protocol, over two pipes."""

import base64
import json
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from weave.lab.probes import wait_for

DEADLINE_S = 90.0
PROGRAM = "chromium"
FLAGS = (
    "--headless=new",
    "--remote-debugging-pipe",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--no-proxy-server",
    "--password-store=basic",
    "--disable-hang-monitor",
    "--disable-renderer-backgrounding",
    "--disable-background-timer-throttling",
    "--disable-backgrounding-occluded-windows",
)
"""Chromium's sandbox does not work as root. The other flags stop requests to the internet, to a proxy and to the
desktop's keyring, and keep Chromium from throttling the page."""


class Page:
    """One open page."""

    def __init__(self, commands: int, answers: int) -> None:
        self._commands = commands
        self._answers = answers
        self._rest = b""
        self._number = 0
        self._session = ""
        self._loaded: set[str] = set()

    def call(self, method: str, **parameters: object) -> dict[str, Any]:
        """Return the result of a command."""
        self._number += 1
        command = {"id": self._number, "method": method, "params": parameters}
        if self._session:
            command["sessionId"] = self._session
        os.write(self._commands, json.dumps(command).encode() + b"\0")
        while True:
            answer = self._read()
            if answer.get("id") == self._number:
                assert "error" not in answer, f"{method}: {answer['error']}"
                result: dict[str, Any] = answer["result"]
                return result

    def _read(self) -> dict[str, Any]:
        """Return the next response or event. Fail on an uncaught exception in the page."""
        while b"\0" not in self._rest:
            data = os.read(self._answers, 1 << 20)
            assert data, "the browser ended"
            self._rest += data
        text, _, self._rest = self._rest.partition(b"\0")
        message: dict[str, Any] = json.loads(text)
        assert message.get("method") != "Runtime.exceptionThrown", message["params"]["exceptionDetails"]
        if message.get("method") == "Page.lifecycleEvent" and message["params"]["name"] == "load":
            self._loaded.add(message["params"]["loaderId"])
        return message

    def open(self, url: str) -> None:
        """Load a URL, in the same tab as the previous URL."""
        if not self._session:
            target = self.call("Target.createTarget", url="about:blank")["targetId"]
            self._session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
            self.call("Runtime.enable")
            self.call("Page.enable")
            self.call("Page.setLifecycleEventsEnabled", enabled=True)
            self.call("Emulation.setFocusEmulationEnabled", enabled=True)
        # Chromium aborts a navigation if an address of the machine changes, as it does while other tests run.
        loader = wait_for(
            lambda: self.call("Page.navigate", url=url),
            lambda result: not result.get("errorText"),
            f"the browser did not load {url}",
            DEADLINE_S,
        )["loaderId"]
        while loader not in self._loaded:
            self._read()

    def until(self, script: str) -> None:
        """Poll until an expression is truthy."""
        wait_for(lambda: self.run(f"Boolean({script})"), bool, f"the page did not satisfy `{script}`", DEADLINE_S)

    def shows(self, text: str, selector: str = "body") -> None:
        """Poll until an element displays a text."""
        self.until(f"document.querySelector({json.dumps(selector)})?.innerText.includes({json.dumps(text)})")

    def go(self, **parameters: str) -> None:
        """Replace the parameters in the URL's fragment, and wait until the page is drawn."""
        self.run(
            f"history.replaceState(null, '', {json.dumps('#' + urlencode(parameters))});"
            "dispatchEvent(new Event('hashchange'))"
        )

    def click(self, selector: str, text: str = "") -> None:
        """Wait for an element that matches a selector and contains a text; then click the element."""
        found = (
            f"[...document.querySelectorAll({json.dumps(selector)})]"
            f".find(element => element.textContent.includes({json.dumps(text)}))"
        )
        self.until(f"(element => element?.dispatchEvent(new MouseEvent('click', {{bubbles: true}})))({found})")

    def texts(self, selector: str) -> list[str]:
        """Return the text of each element that matches a selector."""
        found: list[str] = self.run(f"[...document.querySelectorAll({json.dumps(selector)})].map(e => e.textContent)")
        return found

    def run(self, script: str) -> Any:
        """Return the value of an expression."""
        answer = self.call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in answer, answer["exceptionDetails"]
        return answer["result"].get("value")

    def cells(self, table: str = "#view table") -> list[list[str]]:
        """Return the texts of a table's body; empty while the page is loading."""
        rows = f"[...(document.querySelector({json.dumps(table)})?.tBodies[0].rows ?? [])]"
        found: list[list[str]] = self.run(f"{rows}.map(row => [...row.cells].map(cell => cell.textContent))")
        return found

    def screen(self, width: int, height: int, *, dark: bool = False) -> None:
        """Emulate a screen of this size and colour scheme."""
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        self.call("Emulation.setScrollbarsHidden", hidden=True)
        self.call(
            "Emulation.setEmulatedMedia",
            features=[{"name": "prefers-color-scheme", "value": "dark" if dark else "light"}],
        )
        self.until(f"innerWidth === {width} && innerHeight === {height}")

    def picture(self, path: Path) -> None:
        """Write a screenshot as PNG."""
        self.run("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
        path.write_bytes(base64.b64decode(self.call("Page.captureScreenshot")["data"]))


@contextmanager
def browser(inside: Sequence[str] = ()) -> Iterator[Page]:
    """Run a browser while the block runs. `inside` is the command prefix that enters a lab host's namespace."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        # Chromium reads commands from descriptor 3 and writes answers to 4.
        start = 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null'
        words = ["bash", "-c", start, "bash", *inside, PROGRAM, *FLAGS, f"--user-data-dir={profile}", "about:blank"]
        # Chromium's crash handler needs a writable configuration directory, whatever the profile is.
        environment = {**os.environ, "XDG_CONFIG_HOME": profile, "XDG_CACHE_HOME": profile}
        with subprocess.Popen(
            words,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=environment,
            start_new_session=True,
        ) as process:
            assert process.stdin is not None
            assert process.stdout is not None
            try:
                yield Page(process.stdin.fileno(), process.stdout.fileno())
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

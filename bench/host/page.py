"""Measure how long the browser's main thread works on one update of the web UI.

Headless Chromium shows a generated network of 100 hosts, 3,000 containers and 5,000 pairs, in one view after another.
Each update changes the counters of all pairs. The time includes reading the event, parsing, rendering and layout.
"""

import argparse
from collections.abc import Sequence
from typing import TYPE_CHECKING

from bench.framework.harness import need_program, run
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.framework.stats import median

if TYPE_CHECKING:
    from tests.lab.browser import Page
    from tests.unit.page.networks import Network

NAME = "page"
MEASURED = "browser CPU time for one update of the web UI with 100 hosts, 3,000 containers and 5,000 pairs"
GOAL = "≤ 50 ms in each view"
IN_SUITE = ("--rounds", "3")

GOAL_MS = 50
VIEWS = ("overview", "map", "containers", "services", "connections", "names")
WARM_UP_ROUNDS = 2
NEXT_UPDATE = """
const parse = JSON.parse;
let onFlows = () => {};
JSON.parse = text => { if (text.startsWith('{"Pairs"')) onFlows(); return parse(text); };
const frame = () => new Promise(requestAnimationFrame);
window.nextUpdate = () => new Promise((resolve, reject) => {
  onFlows = () => frame().then(frame).then(resolve);
  setTimeout(() => reject(new Error("no update arrived within 60 s")), 60000);
});
"""
"""Defines `nextUpdate`, which waits until the page has received new flows and has painted the following frame."""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=5, help="updates in each view")
    parser.add_argument("--views", nargs="+", choices=VIEWS, default=VIEWS)


def measure(args: argparse.Namespace) -> Result:
    """Measure updates in each view."""
    from tests.lab.browser import browser
    from tests.unit.page.networks import crowded, served

    need_program("chromium", "chromium")
    net = crowded(hosts=100, workloads=300, replicas=10, pairs=5000)
    taken = {}
    with served(net) as url, browser() as page:
        page.open(url)
        page.screen(1440, 900)
        page.shows("5,000")
        page.run(NEXT_UPDATE)
        page.call("Performance.enable", timeDomain="threadTicks")
        for view in args.views:
            page.go(view=view)
            taken[view] = [_update_ms(page, net) for _ in range(WARM_UP_ROUNDS + args.rounds)][WARM_UP_ROUNDS:]
    slowest = max(taken.values(), key=median)
    return Result(
        NAME,
        [Row.of(view, samples, "ms") for view, samples in taken.items()],
        [
            Verdict.of(
                "slowest view",
                slowest,
                GOAL_MS,
                AT_MOST,
                "ms",
                what="browser CPU time for one update of the web UI's slowest view, with 3,000 containers",
            )
        ],
    )


def _update_ms(page: Page, net: Network) -> float:
    """Change all flows; return the CPU time of the page's main thread until the page has drawn the change."""
    before = _task_seconds(page)
    net.flows.reply["Flows"] = [
        {**flow, "Connections": flow["Connections"] + 1, "Bytes": flow["Bytes"] and flow["Bytes"] + number}
        for number, flow in enumerate(net.flows.reply["Flows"])
    ]
    page.run("nextUpdate()")
    return (_task_seconds(page) - before) * 1000


def _task_seconds(page: Page) -> float:
    metrics = page.call("Performance.getMetrics")["metrics"]
    return float(next(row["value"] for row in metrics if row["name"] == "TaskDuration"))

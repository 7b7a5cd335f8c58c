"""Write screenshots of the web UI for review: `python -m tests.unit.page.screenshots DIRECTORY [NETWORK]...`."""

import sys
from pathlib import Path

from tests.lab.browser import Page, browser
from tests.unit.page.networks import NETWORKS, served

SCREENS = ((1440, 900), (390, 844))
MORE_VIEWS = {
    "containers": {"view": "containers"},
    "services": {"view": "services", "select": "service:shop"},
    "sites": {"view": "sites"},
    "connections": {"view": "connections", "sort": "Verdict"},
    "names": {"view": "names"},
    "container": {"view": "containers", "select": "container:10.32.0.26"},
    "unfolded": {"view": "map", "open": "workload:db"},
    "check": {"view": "map", "select": "workload:cron", "to": "workload:db"},
}
"""These views are captured only for the network with a denied connection."""


def capture(page: Page, directory: Path, network: str) -> None:
    """Capture the views of the open page at each screen size, and the map in the dark colour scheme."""
    views = {"overview": {}, "map": {"view": "map"}, **(MORE_VIEWS if network == "denied" else {})}
    for width, height in SCREENS:
        page.screen(width, height)
        for name, parameters in views.items():
            page.go(**parameters)
            if name == "map":
                page.click("button", "Rearrange")
            if name == "check":
                page.click("button", "Run check")
                page.shows("stopped here")
            page.picture(directory / f"{network}-{name}-{width}.png")
    page.screen(*SCREENS[0], dark=True)
    page.go(view="map")
    page.click("button", "Rearrange")
    page.picture(directory / f"{network}-dark.png")


if __name__ == "__main__":
    with browser() as opened:
        for each in sys.argv[2:] or NETWORKS:
            with served(NETWORKS[each]()) as url:
                opened.open(url)
                opened.until("document.querySelector('#verdict .badge:not(.quiet)')")
                capture(opened, Path(sys.argv[1]), each)

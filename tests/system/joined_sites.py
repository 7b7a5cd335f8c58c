"""The events of two sites that are joined through a relay (`tests.lab.sites`).

Run `python -m tests.system.joined_sites`.
The events happen to one lab, in the order of `EVENTS`. The containers run on home1 and office2.
"""

import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from tests.lab.sites import CONVERGE_S, Sites
from weave.lab import probes

OUTAGE_S = 180.0
RANGES = {"home": ("10.48.0.0/16", "fd00:32::/64"), "office": ("10.49.0.0/16", "fd00:32:0:1::/64")}


def join_relay(sites: Sites, site: str) -> None:
    token = sites.succeed("relay", "weave cluster invite")
    options = f"--name {site} --ipalloc-range {','.join(RANGES[site])}"
    sites.succeed(f"{site}1", f"weave cluster join relay.example.com {options}", token)
    join_site(sites, site)


def join_site(sites: Sites, site: str) -> None:
    sites.succeed(f"{site}2", f"weave install --join {site}1", sites.succeed(f"{site}1", "weave invite"))


def wait_until_joined(sites: Sites, *, families: int = 2, home_hosts: int = 2) -> None:
    home = ("home", *RANGES["home"][:families], home_hosts)
    sites.wait_for_clusters("home1", home, ("hub", 1), ("office", *RANGES["office"][:families], 2))
    for family in (4, 6)[:families]:
        sites.wait_until_reaches("home1", "db.office", family)


def deploy(sites: Sites) -> None:
    sites.succeed("relay", "weave install --relay")
    for site in RANGES:
        join_relay(sites, site)
    sites.attach("home1")
    sites.attach("office2")
    wait_until_joined(sites, families=1)


def relay_down(sites: Sites) -> None:
    """Names and traffic keep working over the direct path."""
    probes.wait_for(
        lambda: sites.reaches("home1", "db.office") and sites.succeed("home1", "weave status links"),
        lambda links: any("office2" in row and "198.51.100.102" in row for row in str(links).splitlines()),
        "there is no direct path",
        CONVERGE_S,
    )
    sites.succeed("relay", "weave stop")
    started = time.monotonic()
    while (elapsed_s := time.monotonic() - started) < OUTAGE_S:
        assert sites.reaches("home1", "db.office"), f"db.office fails {elapsed_s:.0f} s after the relay stopped"
    sites.succeed("relay", "systemctl restart weave")
    wait_until_joined(sites, families=1)


EVENTS = (relay_down,)


def main() -> None:
    """Run all events; a failure ends the program with a traceback."""
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        sites = Sites(Path(directory), stack)
        deploy(sites)
        for event in EVENTS:
            event(sites)
            print(f"{event.__name__}: passed", flush=True)


if __name__ == "__main__":
    main()

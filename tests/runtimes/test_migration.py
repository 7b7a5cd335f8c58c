"""Podman stores its networks. Those that a preview has created keep their addresses, names and reachability."""

import signal
from pathlib import Path

import pytest

from tests.lab.releases import LAST_RELEASE, run_from, weave_release
from tests.lab.world import LAB
from tests.runtimes.hosts import BLOG_LABELS, empty_site, start_server
from weave.lab.names import SWITCH

pytestmark = [*LAB, pytest.mark.needs("runc", "conmon", "dnsmasq")]
RELEASE_WITHOUT_VERSION_OPTION = "8397dc9"
UPGRADES = ("7845a60", LAST_RELEASE)
"""Each release refuses the routers before its predecessor, so the hosts are upgraded through 3.1.0 and 4.0.0."""


def test_networks_without_a_version_option_keep_working(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for commit in (RELEASE_WITHOUT_VERSION_OPTION, *UPGRADES):
        (tmp_path / commit).mkdir()
    preview = weave_release(RELEASE_WITHOUT_VERSION_OPTION, tmp_path / RELEASE_WITHOUT_VERSION_OPTION)
    releases = [weave_release(commit, tmp_path / commit) for commit in UPGRADES]
    monkeypatch.chdir(preview)  # the lab runs `python -m weave.router`
    with empty_site("podman", "podman") as site:
        monkeypatch.undo()
        first, second = site.runtimes.values()
        for runtime in (first, second):
            runtime.create_network("blog_default", *BLOG_LABELS)
        first.create_network("mesh")
        web = start_server(first, "web", "--network=blog_default", "--publish=8080:80")
        plain = start_server(first, "plain", "--network=mesh")
        database = start_server(second, "database", "--network=blog_default", "--network-alias=db")
        assert "/12" in web.execute("ip", "address", "show", "eth0"), "the release did not create the network"

        def assert_reachability() -> None:
            site.expect(lambda: web.get("db"), "database")
            site.expect(lambda: database.get("web"), "web")
            assert (plain.get("web"), web.get("www.example.net")) == ("web", "external")
            assert site.get_from(SWITCH, "198.51.100.1:8080") == "web"

        assert_reachability()
        address = web.address("blog_default")
        for source in (*releases, Path.cwd()):
            for host in site.runtimes:
                site.net.lab.kill(host, signal.SIGTERM)
                with run_from(source):
                    site.net.lab.start(host)
                site.net.connected(*site.runtimes)
            assert_reachability()
        assert f"{address}/12" in web.execute("ip", "address", "show", "eth0")
        assert site.is_open_to_lan(address, "h1")
        site.net.weave("h1", "hide")
        site.net.until(lambda: not site.is_open_to_lan(address, "h1"), bool, "weave hide closes nothing")
        first.run("restart", "web")
        address = web.address("blog_default")
        assert f"{address}/12" in web.execute("ip", "address", "show", "eth0")
        assert_reachability()
        assert not site.is_open_to_lan(address, "h1")
        site.check()

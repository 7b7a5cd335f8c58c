"""A rolling upgrade from each release, and the rollback, keep connections, peer names, IPs and DNS names."""

import signal
from collections.abc import Mapping
from contextlib import chdir
from itertools import product
from pathlib import Path

import pytest

from tests.lab.releases import install_dependencies, weave_release
from tests.lab.stock import encrypted_link_mode
from tests.lab.traffic import talking
from tests.lab.world import LAB, SECRET, TRUSTED, World, fresh, names_of, own_name

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.timeout(600)]
HOSTS = ("h1", "h2", "h3")
LAST_RELEASE = "80f6454"
RELEASES_WITH_VIA = ("da07c15", "3fd32a9", LAST_RELEASE)
RELEASES_WITH_SERVICES = ("447b88c", "8397dc9", "66ec85b", *RELEASES_WITH_VIA)
RELEASES = ("eff6820", "c5849d0", *RELEASES_WITH_SERVICES)
RELEASES_WITH_OTHER_DEPENDENCIES = ("eff6820", "c5849d0")
TRANSPORTS = {"vxlan": TRUSTED, "encrypted": SECRET}
CASES = [
    pytest.param(*case, marks=[] if case == (LAST_RELEASE, "vxlan") else [pytest.mark.variant])
    for case in product(RELEASES, TRANSPORTS)
]


@pytest.mark.parametrize(("commit", "transport"), CASES)
def test_rolling_upgrade_and_rollback_under_traffic(commit: str, transport: str, tmp_path: Path) -> None:
    release, checkout = prepare_release(commit, tmp_path), Path.cwd()
    with fresh("rolling") as net:
        with chdir(release):  # `python -m` imports from the working directory first
            net.lab.up(len(HOSTS), options=TRANSPORTS[transport])
            net.connected(*HOSTS)
            containers = {name: net.container(host, name) for host, name in zip(HOSTS, "abc", strict=True)}
            if commit in RELEASES_WITH_SERVICES:
                net.weave("h3", "service", "add", "shop", "80", "--of=b")
        peer_names = [own_name(net.report(host)) for host in HOSTS]
        wait_for_containers(net, containers)
        with talking(net, "b", "c"):
            for source in (checkout, release):
                for host in HOSTS:
                    net.lab.kill(host, signal.SIGTERM)
                    with chdir(source):
                        net.lab.start(host)
                        net.connected(*HOSTS)
                        name = f"c{len(containers)}"
                        containers[name] = net.container(host, name)
                        if commit in RELEASES_WITH_SERVICES:
                            assert "shop" in net.weave(host, "service", "ls")
                    assert Path(f"/proc/{net.pid(host)}/cwd").samefile(source)
                    if transport == "encrypted" and commit in RELEASES_WITH_VIA:
                        net.wait_for_link("h2", "h3", encrypted_link_mode())
                    wait_for_containers(net, containers)
                    if (source, host) == (checkout, "h2") and commit not in RELEASES_WITH_VIA:
                        add = ("service", "add", "nas", "445", "--to=192.0.2.20", "--via=h1")
                        assert "the weave version on h3 is too old" in net.refused(host, *add)
        assert len(set(containers.values())) == len(containers)
        assert [own_name(net.report(host)) for host in HOSTS] == peer_names
        assert not [host for host in HOSTS if "Traceback" in net.log(host)]


def prepare_release(commit: str, directory: Path) -> Path:
    """Unpack a release, so that the lab can start its router."""
    source = weave_release(commit, directory)
    if commit in RELEASES_WITH_OTHER_DEPENDENCIES:
        install_dependencies(source)
    if commit == "eff6820":  # the lab passes an option that this release lacks
        main = source / "weave" / "router" / "__main__.py"
        main.write_text(f"import sys; sys.argv.remove('--docker=off')\n{main.read_text()}")
    return source


def wait_for_containers(net: World, containers: Mapping[str, str]) -> None:
    """Wait until every host has the name of every container, and `a` reaches every container."""
    for host in HOSTS:
        net.wait(host, lambda report: containers.items() <= names_of(report).items(), "lacks a container's name")
    net.until(
        lambda: [net.reaches("a", address) for address in containers.values()],
        all,
        "`a` does not reach every container",
    )

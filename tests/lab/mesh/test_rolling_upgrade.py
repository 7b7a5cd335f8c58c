"""A rolling upgrade from the last release, and the rollback, keep connections, peer names, IPs and DNS names."""

import signal
from collections.abc import Mapping
from contextlib import chdir
from pathlib import Path

import pytest

from tests.lab.releases import LAST_RELEASE, weave_release
from tests.lab.stock import encrypted_link_mode
from tests.lab.traffic import talking
from tests.lab.world import LAB, SECRET, TRUSTED, World, fresh, names_of, own_name

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.timeout(600)]
HOSTS = ("h1", "h2", "h3")
TRANSPORTS = {"vxlan": TRUSTED, "encrypted": SECRET}


@pytest.mark.parametrize("transport", [pytest.param("vxlan", marks=pytest.mark.variant), "encrypted"])
def test_rolling_upgrade_and_rollback_under_traffic(transport: str, tmp_path: Path) -> None:
    release, checkout = weave_release(LAST_RELEASE, tmp_path), Path.cwd()
    with fresh("rolling") as net:
        with chdir(release):  # `python -m` imports from the working directory first
            net.lab.up(len(HOSTS), options=TRANSPORTS[transport])
            net.connected(*HOSTS)
            containers = {name: net.container(host, name) for host, name in zip(HOSTS, "abc", strict=True)}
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
                        assert "shop" in net.weave(host, "service", "ls")
                    assert Path(f"/proc/{net.pid(host)}/cwd").samefile(source)
                    if transport == "encrypted":
                        net.wait_for_link("h2", "h3", encrypted_link_mode())
                    wait_for_containers(net, containers)
        assert len(set(containers.values())) == len(containers)
        assert [own_name(net.report(host)) for host in HOSTS] == peer_names
        assert not [host for host in HOSTS if "Traceback" in net.log(host)]


def wait_for_containers(net: World, containers: Mapping[str, str]) -> None:
    """Wait until every host has the name of every container, and `a` reaches every container."""
    for host in HOSTS:
        net.wait(host, lambda report: containers.items() <= names_of(report).items(), "lacks a container's name")
    net.until(
        lambda: [net.reaches("a", address) for address in containers.values()],
        all,
        "`a` does not reach every container",
    )

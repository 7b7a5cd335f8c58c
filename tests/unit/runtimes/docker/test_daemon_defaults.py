"""The daemon's defaults for bridge networks apply to weave networks too."""

import json
from functools import partial
from pathlib import Path

import pytest

from tests.unit.codes.assertions import assert_replayed
from tests.unit.controllers.host import fake_host
from tests.unit.controllers.networks.host import build_networks
from tests.unit.runtimes.docker.connectivity_inputs import network
from tests.unit.runtimes.docker.driver_host import FakeEngine, connectivity_of
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.severity import BROKEN, WARNING
from weave.runtimes.docker.client.daemon import DockerDaemon, parse_network_info
from weave.runtimes.docker.client.engine import JoiningContainer
from weave.runtimes.docker.connectivity import controller
from weave.runtimes.docker.connectivity.daemon_defaults import read_bridge_defaults
from weave.runtimes.docker.connectivity.findings import ENABLE_IPV6, daemon_default_findings
from weave.runtimes.docker.connectivity.options import HOST_BINDING, ICC, BridgeOptions

CONFIG = json.dumps({"default-network-opts": {"bridge": {ICC: "false"}, "overlay": {"mtu": "1"}}})
CONFIG_FILE = "7/root/etc/docker/daemon.json"


def write_daemon(proc: Path, arguments: str, files: dict[str, str]) -> None:
    process = {"1/root/run/docker.pid": "7", "7/cmdline": f"dockerd {arguments}".replace(" ", "\0")}
    for name, text in (process | files).items():
        (proc / name).parent.mkdir(parents=True, exist_ok=True)
        (proc / name).write_text(text)


@pytest.mark.parametrize(
    ("arguments", "files"),
    [
        ("", {CONFIG_FILE: CONFIG}),
        ("--config-file /snap.json", {"7/root/snap.json": CONFIG}),
        (f"--default-network-opt=bridge={ICC}=false --default-network-opt overlay=mtu=1", {}),
    ],
)
def test_the_defaults_are_read_from_flags_and_files(tmp_path: Path, arguments: str, files: dict[str, str]) -> None:
    write_daemon(tmp_path, arguments, files)
    assert read_bridge_defaults(1, tmp_path) == read_bridge_defaults(7, tmp_path) == {ICC: "false"}


async def test_a_network_gets_the_defaults_or_a_finding(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(controller, "read_bridge_defaults", partial(read_bridge_defaults, proc=tmp_path))
    write_daemon(tmp_path, "", {CONFIG_FILE: CONFIG})
    engine, joining = FakeEngine(), JoiningContainer("c1", "web", {}, None, (), False, False)
    engine.daemon_pid = 7
    async with fake_host() as home:
        connectivity = connectivity_of(home, DockerDaemon(engine), build_networks(home))
        for name, options in (("new", {}), ("open", {ICC: "true"})):
            engine.networks[name] = network(name, Options=options)
            connectivity.add_network(name, options, is_internal=False, has_ipv6=False)
            assert connectivity.find_settings(name, joining).options.allows_icc == (name == "open")
        await connectivity._reconcile()
        assert [*connectivity.component.warnings()] == []
        engine.networks["old"] = network("old")
        await connectivity._reconcile()
        assert_replayed("network-default-not-enforced", BROKEN, connectivity.component.warnings())
        del engine.networks["old"]
        write_daemon(tmp_path, "", {CONFIG_FILE: "{"})
        await connectivity._reconcile()
        assert_replayed("network-defaults-unknown", WARNING, connectivity.component.warnings())


@pytest.mark.parametrize(
    ("defaults", "is_internal"),
    [({HOST_BINDING: "127.0.0.1"}, True), ({"com.docker.network.bridge.gateway_mode_ipv6": "routed"}, False)],
)
def test_a_default_without_effect_gets_no_finding(defaults: dict[str, str], is_internal: bool) -> None:
    assert not [*daemon_default_findings(parse_network_info(network(Internal=is_internal)), defaults, BridgeOptions())]


def test_a_network_without_the_daemons_default_ipv6_gets_a_warning() -> None:
    def list_findings(**fields: object) -> list[Finding]:
        return [*daemon_default_findings(parse_network_info(network(**fields)), {ENABLE_IPV6: "true"}, BridgeOptions())]

    assert_replayed("network-default-ipv6-ignored", WARNING, list_findings())
    assert list_findings(EnableIPv6=True) == list_findings(Options={ENABLE_IPV6: "false"}) == []

"""The record of guest bridges reaches the firewall and the disk."""

from types import SimpleNamespace

import pytest

from tests.unit.features.guest_bridges.test_record import BOTH, OFF, ON_FOR_WEAVE
from weave.config.settings import parse_settings
from weave.features.guest_bridges import controller


class FakeFirewall:
    docker_bridges = ()
    accepted = None

    async def set_guest_bridges(self, bridges):
        self.accepted = bridges


@pytest.mark.parametrize(("host_at_reset", "kept"), [(ON_FOR_WEAVE, BOTH), (OFF, set())])
async def test_rules_precede_the_first_container_and_outlast_a_reset_if_needed(
    tmp_path, monkeypatch, host_at_reset, kept
):
    settings, firewall = parse_settings([f"--state-dir={tmp_path}"], {}), FakeFirewall()
    monkeypatch.setattr(controller, "read_host_bridges", lambda _: OFF)
    component = controller.GuestBridgeController(settings, firewall).component
    await component.before_attach(SimpleNamespace(network_name="shop_default"))
    assert firewall.accepted == BOTH

    firewall = FakeFirewall()
    monkeypatch.setattr(controller, "read_host_bridges", lambda _: host_at_reset)
    await controller.keep_needed_rules(settings, firewall)
    assert firewall.accepted == kept

"""Caddy waits for the hold of an only backend, and fails over quickly between several."""

import pytest

from tests.unit.traffic.sites.builders import MEMBERSHIPS, member, table_of
from weave.api.traffic.sites import ProxyType
from weave.traffic.sites.proxies.documents import render_caddyfile


@pytest.mark.parametrize(("replicas", "timeout"), [(1, "30000ms"), (2, "1500ms")])
def test_the_dial_timeout_depends_on_the_number_of_backends(replicas: int, timeout: str) -> None:
    members = [member(number + 1, "shop", {"weave.site": "a.test"}) for number in range(replicas)]
    assert f"dial_timeout {timeout}" in render_caddyfile(table_of(*members), MEMBERSHIPS, ProxyType.CADDY)

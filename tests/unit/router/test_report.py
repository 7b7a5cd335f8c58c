"""The connections in the report keep the format that scripts for Weave Net parse."""

import pytest

from tests.unit.api.fake import report
from weave.api.text.status import render_status_page
from weave.config.settings import parse_settings
from weave.controllers.links.underlay import LinkDecision
from weave.mesh.views import ConnectionView
from weave.model.names import PeerName
from weave.router.report import _active_connection_row

PEER = PeerName("02:00:00:00:00:02")
PASSWORD = ["--password", "wfvAwt7sj"]


@pytest.mark.parametrize(
    ("options", "mode", "info"),
    [
        (PASSWORD, "sleeve", "encrypted   sleeve 02:00:00:00:00:02(h2)"),
        (PASSWORD, "vxlan", "unencrypted vxlan  02:00:00:00:00:02(h2)"),
        ([], "sleeve", "sleeve 02:00:00:00:00:02(h2)"),
        ([], "none", "none   02:00:00:00:00:02(h2) UDP is blocked"),
    ],
)
def test_an_open_connection_has_the_keys_of_weave_net(options: list[str], mode: str, info: str) -> None:
    view = ConnectionView(
        1,
        PEER,
        "h2",
        "192.0.2.2:6783",
        outbound=True,
        established=True,
        opened_at=0,
        rtt_s=None,
        congested=False,
        features={},
    )
    link = LinkDecision(PEER, "h2", mode, None, "UDP is blocked")
    row = _active_connection_row(parse_settings(options, {}), view, link, 1376)
    assert (row["Info"], row["Attrs"]["name"], row["Attrs"]["mode"]) == (info, mode, mode)
    status = report()
    status["Router"]["Connections"] = [row]
    page = render_status_page(status, "connections")
    assert (page.count(PEER), "UDP is blocked" in page) == (1, mode == "none")

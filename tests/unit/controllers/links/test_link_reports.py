"""What `weave status links` says of peers that are reached through another."""

from ipaddress import ip_address

import pytest

from weave.api.report import MODE_NONE, MODE_SLEEVE, MODE_VXLAN, SLEEVE_STARTS
from weave.api.text.hosts import is_link_encrypted
from weave.controllers.links.underlay import LinkDecision
from weave.model.names import PeerName
from weave.net.mtu import SegmentMtu
from weave.net.sleeve.model import PeerStatus
from weave.net.sleeve.path_quality import PathQuality
from weave.router.report import link_reports

HELPER, PEER = PeerName("02:00:00:00:00:02"), PeerName("02:00:00:00:00:03")
LINKS = [
    LinkDecision(name, nickname, MODE_SLEEVE, ip_address("198.51.100.9"), "a password is set")
    for name, nickname in ((HELPER, "h2"), (PEER, "h3"))
]


@pytest.mark.parametrize(
    ("direct", "through", "says"),
    [
        (None, None, "the direct path is being measured"),
        (PathQuality(1.0, None), PathQuality(0.0, 0.002), "there is no answer on the direct path"),
        (
            PathQuality(0.31, 0.0011),
            PathQuality(0.0, 0.002),
            "directly 31% of round trips are lost, the others take 1.1 ms, via h2 "
            "0% of round trips are lost, the others take 2 ms",
        ),
        (PathQuality(0.31, 0.0011), None, "directly 31% of round trips are lost, the others take 1.1 ms"),
    ],
)
def test_a_report_names_the_relay_and_why_the_direct_path_failed(
    direct: PathQuality | None, through: PathQuality | None, says: str
) -> None:
    peer_status = PeerStatus(PEER, True, None, 0.002, 0.0, 1452, 0, 0, HELPER, direct, through)
    rows = link_reports(LINKS, {PEER: peer_status}, {}, 1450, SegmentMtu(1450, present=1450, floor=576))
    assert rows[1]["Address"] == "via h2"
    assert rows[1]["Reason"] == f"{says}; a password is set"


def test_an_idle_link_is_not_called_silent() -> None:
    idle = PeerStatus(PEER, True, None, 0.002, 0.0, 1452, 0, 0, HELPER, idle=True)
    row = link_reports(LINKS, {PEER: idle}, {}, 1450, SegmentMtu(1450, present=1450, floor=576))[1]
    assert (row["Address"], row["Reason"]) == ("via h2", "idle until the next packet; a password is set")


def test_a_link_that_starts_is_not_called_silent() -> None:
    sizes = SegmentMtu(1450, present=1450, floor=576)
    [starts, silent] = link_reports(LINKS, {}, {}, 1450, sizes, {HELPER})
    assert starts["Reason"] == f"{SLEEVE_STARTS}; a password is set"
    assert silent["Reason"].startswith("no answer to the sleeve yet, is UDP let through?")


@pytest.mark.parametrize(
    ("mode", "has_password", "sealed"),
    [
        (MODE_VXLAN, False, False),
        (MODE_SLEEVE, False, False),
        (MODE_NONE, False, None),
        (MODE_VXLAN, True, False),
        (MODE_SLEEVE, True, True),
        ("vxlan+ipsec", True, True),
        (MODE_NONE, True, None),
    ],
)
def test_a_connection_reports_whether_container_traffic_is_encrypted(
    mode: str, has_password: bool, sealed: bool | None
) -> None:
    assert is_link_encrypted(mode, has_password=has_password) is sealed

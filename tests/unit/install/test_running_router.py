"""A router needs a restart only if it differs from the installed version or options file."""

import pytest

from weave import __version__
from weave.install.running_router import RunningRouter, find_difference

UNIT = ["python3", "-P", "-m", "weave.router", "--state-dir=/var/lib/weave", "--socket=/run/weave/weave.sock"]


@pytest.mark.parametrize(
    ("options", "peers", "difference"),
    [
        ("--mtu 1400 --no-dns", "h2", ""),
        ("--no-dns --mtu=1400", "h2", ""),
        ("--mtu 1400 --no-dns", "h2 connected", ""),
        ("--mtu 1400 --no-dns", "h2 h3", "its peers had changed"),
        ("--mtu 1300 --no-dns", "h2", "its options had changed"),
        ("--mtu 1400", "h2", "its options had changed"),
        ("--mtu 1400 --no-dns --no-flows", "h2", "its options had changed"),
    ],
)
def test_options_and_peers_are_compared_by_meaning(options: str, peers: str, difference: str) -> None:
    loaded = ["--mtu", "1400", "--no-dns"]
    router = RunningRouter(__version__, [*UNIT, *loaded, "h2"], loaded, dial_targets=["connected:6783"])
    assert find_difference(router, f"WEAVE_OPTIONS={options}\nWEAVE_PEERS={peers}\n") == difference


@pytest.mark.parametrize("peer", ["host1", "192.0.2.1", "fd00::1", "[fd00::1]:7000"])
def test_a_router_reports_its_targets_as_the_user_wrote_them(peer: str) -> None:
    router = RunningRouter(__version__, UNIT, [], dial_targets=[peer])
    assert find_difference(router, f"WEAVE_PEERS={peer}\n") == ""
    assert find_difference(router, "WEAVE_PEERS=host2\n") == "its peers had changed"


def test_a_password_option_is_not_on_the_command_line() -> None:
    router = RunningRouter(__version__, UNIT, ["--password", "secret"], dial_targets=[])
    assert find_difference(router, "WEAVE_OPTIONS=--password secret\n") == ""


def test_another_version_is_named() -> None:
    assert find_difference(RunningRouter("3.0.0rc3", UNIT, [], dial_targets=[]), "") == "it had the version 3.0.0rc3"

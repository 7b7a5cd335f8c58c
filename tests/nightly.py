"""Decide which tests get the marker `nightly`. CI deselects the marker, and the parts in nightly.toml select it."""

import pytest

LABS = ("tests/lab/", "tests/system/")
CI_LABS = (
    "tests/lab/datapath/test_fallback.py",
    "tests/lab/datapath/test_packet_path.py",
    "tests/lab/host/test_firewalls.py",
    "tests/lab/mesh/test_rolling_upgrade.py",
    "tests/lab/neighbours/test_differential.py",
    "tests/lab/neighbours/test_wg_quick.py",
    "tests/lab/npc/test_policy_conformance.py",
    "tests/lab/npc/test_policy_labels.py",
    "tests/lab/runtimes/test_compose.py",
    "tests/lab/runtimes/test_compose_networks.py",
    "tests/lab/runtimes/test_one_address.py",
    "tests/lab/security/test_hostile.py",
    "tests/lab/security/test_no_plaintext.py",
    "tests/lab/wan/",
)
"""CI runs the `exhaustive` and `compat` tests of these labs.

They compare weave with other software or the previous release, or they guard security.
"""
NIGHTLY_SUITES = ("tests/docker/", "tests/vm/")
CI_DOCKER_TEST = "tests/docker/differential/test_bridge_driver.py"


def is_nightly(test: pytest.Item) -> bool:
    """Return whether CI leaves a test out, at least with the installed Docker."""
    markers = {marker.name for marker in test.iter_markers()}
    if "variant" in markers:
        return True
    if test.nodeid.startswith(LABS):
        return bool(markers & {"exhaustive", "compat"}) and not test.nodeid.startswith(CI_LABS)
    return test.nodeid.startswith(NIGHTLY_SUITES) and not test.nodeid.startswith(CI_DOCKER_TEST)

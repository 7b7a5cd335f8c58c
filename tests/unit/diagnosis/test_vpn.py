"""Weave's masquerading is reported where a bridge network would not forward the packets of a tunnel."""

import pytest

from weave.diagnosis.findings.vpn import masquerading_findings

RESOLVER = "-A DOCKER_POSTROUTING -s 127.0.0.11/32 -p udp -j SNAT --to-source :53"
SERVER = "-A POSTROUTING -s 10.8.0.0/24 -o eth0 -j MASQUERADE"


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ([SERVER, "-A FORWARD -o eth+ -d 10.0.0.0/8 -j DROP"], []),
        (['oifname "eth0" masquerade'], []),
        (["-A POSTROUTING ! -o wg0 -j MASQUERADE"], []),
        ([], ["tunnel-masqueraded"]),
        (["-A POSTROUTING -o wg0 -j MASQUERADE"], ["tunnel-masqueraded"]),
    ],
)
def test_only_a_difference_from_a_bridge_network_is_reported(rules: list[str], expected: list[str]) -> None:
    assert [finding.code for finding in masquerading_findings("vpn", [RESOLVER, *rules])] == expected

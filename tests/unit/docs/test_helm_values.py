"""The table of Helm values is read from the comments of values.yaml."""

import pytest

from scripts.helm_values import documented_values

VALUES = """\
# The header documents no value.

dns:
  # Add a stub zone
  # to CoreDNS.
  stubZone: true
# The node's directories.
cni:
  binDir: ""
"""


def test_a_comment_documents_the_next_key_and_its_children() -> None:
    assert list(documented_values(VALUES)) == [
        ("dns.stubZone", "Add a stub zone to CoreDNS.", "true"),
        ("cni", "The node's directories.", '{"binDir": ""}'),
    ]


@pytest.mark.parametrize("default", ["1", "{}", "[]"])
def test_a_value_without_a_comment_is_refused(default: str) -> None:
    with pytest.raises(SystemExit, match=r"bgp\.as has no comment"):
        list(documented_values(f"{VALUES}bgp:\n  as: {default}\n"))

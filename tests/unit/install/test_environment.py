"""What happens to /etc/weave/weave.env when peers are named and networks joined."""

import pytest

from weave.errors import LocalError
from weave.install.environment import (
    OPTIONS,
    PEERS,
    add_peers,
    apply_join_settings,
    matches_options_template,
    read_variable,
)
from weave.mesh.keys.invitations import JoinSettings


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("WEAVE_PEERS=\n", "WEAVE_PEERS=h1 h2\n"),
        ("WEAVE_PEERS=h3\n# end", "WEAVE_PEERS=h3 h1 h2\n# end\n"),
        ('WEAVE_PEERS="h2 h3"\n', "WEAVE_PEERS=h2 h3 h1\n"),
        (" WEAVE_PEERS = h1\n", "WEAVE_PEERS=h1 h2\n"),
        ("#WEAVE_PEERS=h1 h2\n", "#WEAVE_PEERS=h1 h2\nWEAVE_PEERS=h1 h2\n"),
        ("WEAVE_PEERS=h9\nWEAVE_PEERS=h8", "WEAVE_PEERS=h9\nWEAVE_PEERS=h8 h1 h2\n"),
        ('WEAVE_PEERS="h2 h1"', 'WEAVE_PEERS="h2 h1"'),
        ("", "WEAVE_PEERS=h1 h2\n"),
    ],
)
def test_peers_are_added_to_those_that_are_named(before: str, after: str) -> None:
    assert add_peers(before, ["h1", "h2"]) == after
    assert add_peers(after, ["h1", "h2"]) == after


@pytest.mark.parametrize("line", ["WEAVE_PEERS='h2", "WEAVE_PEERS=h2 \\", "WEAVE_PEERS=\"h2 'h 3'\""])
def test_a_line_that_is_not_plain_is_named(line: str) -> None:
    with pytest.raises(LocalError, match=r"line 2 of /etc/weave/weave\.env"):
        add_peers(f"# mine\n{line}\n", ["h1"])


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("--password-file=/etc/weave/password --mtu=9", "--password-file=/etc/weave/password --mtu=9 --vxlan-port=7"),
        ("--vxlan-port 8 --password x --no-dns", "--password-file=/etc/weave/password --no-dns --vxlan-port=7"),
        ("", "--password-file=/etc/weave/password --vxlan-port=7"),
    ],
)
def test_options_of_the_network_replace_those_of_another(before: str, after: str) -> None:
    text = apply_join_settings(f"WEAVE_OPTIONS={before}\n", JoinSettings("x", (), {"--vxlan-port": "7"}))
    assert text == f"WEAVE_OPTIONS={after}\n"


def test_only_manual_changes_count_as_edits() -> None:
    template = "# read\nWEAVE_OPTIONS=--password-file=/etc/weave/password\nWEAVE_PEERS=\n"
    network = JoinSettings("x", (), {"--vxlan-port": "7"})
    joined = apply_join_settings(add_peers(template, ["h1"]), network)
    assert read_variable(joined, PEERS) == ["h1"]
    assert read_variable(joined, OPTIONS)[-1] == "--vxlan-port=7"
    assert matches_options_template(joined, template)
    assert not matches_options_template(joined.replace("--vxlan", "--mtu=1400 --vxlan"), template)
    assert not matches_options_template(joined + "COLOUR=red\n", template)

"""Read the host's ruleset with `nft`."""

import json

from weave.nft.foreign import reader
from weave.nft.hooks import NAT, TableName

CHAIN = {
    "chain": {"family": "inet", "table": "firewall", "name": "input", "hook": "input", "prio": 0, "policy": "drop"}
}


def test_chains_are_listed_one_by_one_if_nft_truncates_the_ruleset(monkeypatch):
    listing = json.dumps({"nftables": [CHAIN]})
    outputs = {
        "list chains": listing,
        "list table inet firewall;": '{"nftables": [{"table": {"flags": ',
        "list chain inet firewall input;": listing,
    }
    monkeypatch.setattr(reader, "list_tables", lambda: [TableName("inet", "firewall"), NAT])
    monkeypatch.setattr(reader, "run_command", lambda *command, **_: outputs.get(command[-1], ""))
    assert list(reader.read_ruleset().chains) == [("inet", "firewall", "input")]

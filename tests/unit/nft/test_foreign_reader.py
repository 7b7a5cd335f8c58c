"""Read the host's ruleset with `nft`."""

import json

from weave.nft.foreign import reader
from weave.nft.hooks import NAT, TableName
from weave.system.shared_readings import share_readings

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


def test_only_the_tables_of_other_programs_are_listed_and_only_once(monkeypatch):
    commands = []

    def run_nft_1_0_6(*command, **_):
        commands.append(command[2:])
        return json.dumps({"nftables": [{"metainfo": {}}]}) if len(command) == 3 else ""

    monkeypatch.setattr(reader, "list_tables", lambda: [TableName("ip", "nat"), NAT, TableName("ip", "filter")])
    monkeypatch.setattr(reader, "run_command", run_nft_1_0_6)
    with share_readings():
        assert not reader.read_ruleset().is_incomplete
        reader.read_ruleset()
    assert commands == [("list table ip nat;",), ("list table ip filter;",)]


def test_a_table_that_nft_cannot_list_makes_the_ruleset_incomplete(monkeypatch):
    monkeypatch.setattr(reader, "list_tables", lambda: [TableName("inet", "firewall")])
    monkeypatch.setattr(reader, "run_command", lambda *_, **__: "")
    assert reader.read_ruleset().is_incomplete

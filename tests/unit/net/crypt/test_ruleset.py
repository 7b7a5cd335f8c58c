"""The nftables table that drops VXLAN outside its tunnel."""

from ipaddress import ip_address

from weave.model.addresses import IPAddress
from weave.net.crypt.ruleset import encryption_filter_table
from weave.nft.table import Table, element_diff_script

ONE, TWO, SIX = map(ip_address, ("192.0.2.1", "192.0.2.2", "2001:db8::1"))


def table(plain: list[IPAddress], esp: list[IPAddress]) -> Table:
    return encryption_filter_table(plain, esp, port=6784)


def elements(plain: list[IPAddress], esp: list[IPAddress]) -> dict[str, frozenset[str]]:
    return {item.name: item.elements for item in table(plain, esp).sets}


def test_peers_are_sorted_into_sets_by_tunnel_and_family() -> None:
    assert elements([ONE, SIX], [TWO]) == {
        "plain4": {str(ONE)},
        "plain6": {str(SIX)},
        "esp4": {str(TWO)},
        "esp6": set(),
    }


def test_esp_peer_never_gets_plain_vxlan() -> None:
    assert elements([ONE, TWO], [TWO])["plain4"] == {str(ONE)}


def test_last_output_rule_drops_all_other_vxlan() -> None:
    [output] = [chain for chain in table([], []).chains if chain.name == "output"]
    assert output.rules[-1] == 'udp dport 6784 counter drop comment "VXLAN in the clear"'


def test_change_of_peers_changes_only_elements() -> None:
    before, after = table([ONE], []), table([ONE], [TWO])
    assert before.text_without_elements == after.text_without_elements
    assert element_diff_script(before, after) == "add element inet weave_links esp4 { 192.0.2.2 }\n"


def test_protocols_are_numeric_for_hosts_without_etc_protocols() -> None:
    assert [rest.split()[0] for rest in table([], []).text_without_elements.split("l4proto ")[1:]] == ["58"]

"""The nftables rules that block all containers."""

from collections.abc import Iterable

from weave.nft.hooks import ADMISSION, hook_declaration
from weave.nft.rules.foreign_ports import hold_commands


def blocking_ruleset(port_prefix: str, unrelated_ports: Iterable[int]) -> str:
    """Return the transaction that creates the admission table of `weave-npc`, with no admitted address.

    The transaction fails if `weave-npc` has loaded the table in the meantime.
    """
    lines = [f"create table {ADMISSION}"]
    for chain, interface in (("sending", "iifname"), ("receiving", "oifname")):
        lines += [
            f"add chain {ADMISSION} {chain} {{ {hook_declaration(ADMISSION, chain)} }}",
            f'add rule {ADMISSION} {chain} {interface} "{port_prefix}*" drop',
        ]
    lines.append(f"add chain {ADMISSION} delivering {{ {hook_declaration(ADMISSION, 'delivering')} }}")
    return "\n".join([*lines, hold_commands(port_prefix, unrelated_ports)])

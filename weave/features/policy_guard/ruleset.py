"""The nftables rules that block all containers."""

from weave.nft.hooks import ADMISSION, hook_declaration


def blocking_ruleset(port_prefix: str) -> str:
    """Return the transaction that creates the admission table of `weave-npc`, with no admitted address.

    The transaction fails if `weave-npc` has loaded the table in the meantime.
    """
    lines = [f"create table {ADMISSION}"]
    for chain, interface in (("sending", "iifname"), ("receiving", "oifname")):
        lines += [
            f"add chain {ADMISSION} {chain} {{ {hook_declaration(ADMISSION, chain)} }}",
            f'add rule {ADMISSION} {chain} {interface} "{port_prefix}*" drop',
        ]
    return "\n".join(lines) + "\n"

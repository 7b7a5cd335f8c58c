"""Parse the fields that all policy kinds share: CIDR blocks, protocols and port names."""

import re
from ipaddress import IPv6Network

from weave.addresses import IPNetwork, ip_network
from weave.npc.policy.fields import ManifestError, fields, items, quoted, text
from weave.npc.policy.model import BlockPeer, Protocol

_PORT_NAME = re.compile(r"(?=.{1,15}\Z)(?=.*[a-z])[a-z0-9]+(-[a-z0-9]+)*")


def parse_block(value: object, where: str) -> IPNetwork:
    """Parse a CIDR block; host bits are ignored, as in Kubernetes."""
    written = text(value, where)
    try:
        if "/" not in written:
            raise ValueError("the CIDR has no prefix length")  # noqa: TRY301 - handled below
        block = ip_network(written, strict=False)
    except ValueError as exc:
        raise ManifestError(f"{where} should be a CIDR like 10.0.0.0/8 or fd00::/8, not {quoted(written)}") from exc
    if isinstance(block, IPv6Network) and block.network_address.ipv4_mapped is not None:
        raise ManifestError(f"{where} is an IPv4-mapped IPv6 CIDR; write it as IPv4")
    return block


def parse_block_peer(value: object, where: str) -> BlockPeer:
    """Parse an `ipBlock`: a `cidr`, and the subnets in its `except` list."""
    read = fields(value, where, ("cidr", "except"))
    block = parse_block(read.get("cidr"), f"{where}.cidr")
    excepts = [
        parse_block(entry, f"{where}.except[{index}]")
        for index, entry in enumerate(items(read.get("except"), f"{where}.except"))
    ]
    for inner in excepts:
        if inner.version != block.version or not inner.subnet_of(block):  # type: ignore[arg-type]
            raise ManifestError(f"{where}.except has {inner}, which is not within {block}")
    return BlockPeer(block, tuple(sorted(set(excepts), key=lambda one: (int(one.network_address), one.prefixlen))))


def parse_protocol(value: object, where: str) -> Protocol:
    """Parse a transport protocol."""
    try:
        return Protocol(value)
    except ValueError as exc:
        raise ManifestError(f"{where} should be TCP, UDP or SCTP, not {quoted(value)}") from exc


def parse_port_name(value: object, where: str) -> str:
    """Parse the name of a port."""
    name = text(value, where)
    if not _PORT_NAME.fullmatch(name):
        raise ManifestError(f"{where} should be a number or the name of a port, not {quoted(name)}")
    return name

"""Parse the fields that all policy kinds share: CIDR blocks, protocols and port names."""

import re
from ipaddress import IPv6Network

from weave.model.addresses import IPNetwork, ip_network
from weave.npc.policy.model import CidrPeer, Protocol
from weave.npc.policy.parsing.fields import ManifestError, expect_list, expect_object, expect_text, quote

_PORT_NAME = re.compile(r"(?=.{1,15}\Z)(?=.*[a-z])[a-z0-9]+(-[a-z0-9]+)*")


def parse_cidr_block(value: object, field_path: str) -> IPNetwork:
    """Parse a CIDR block; host bits are ignored, as in Kubernetes."""
    written = expect_text(value, field_path)
    try:
        if "/" not in written:
            raise ValueError("the CIDR has no prefix length")  # noqa: TRY301 - handled below
        block = ip_network(written, strict=False)
    except ValueError as exc:
        raise ManifestError(f"{field_path} should be a CIDR like 10.0.0.0/8 or fd00::/8, not {quote(written)}") from exc
    if isinstance(block, IPv6Network) and block.network_address.ipv4_mapped is not None:
        raise ManifestError(f"{field_path} is an IPv4-mapped IPv6 CIDR; write it as IPv4")
    return block


def parse_ip_block(value: object, field_path: str) -> CidrPeer:
    """Parse an `ipBlock`: a `cidr`, and the subnets in its `except` list."""
    read = expect_object(value, field_path, ("cidr", "except"))
    block = parse_cidr_block(read.get("cidr"), f"{field_path}.cidr")
    excepts = [
        parse_cidr_block(entry, f"{field_path}.except[{index}]")
        for index, entry in enumerate(expect_list(read.get("except"), f"{field_path}.except"))
    ]
    for inner in excepts:
        if inner.version != block.version or not inner.subnet_of(block):  # type: ignore[arg-type]
            raise ManifestError(f"{field_path}.except has {inner}, which is not within {block}")
    return CidrPeer(
        block, tuple(sorted(set(excepts), key=lambda excepted: (int(excepted.network_address), excepted.prefixlen)))
    )


def parse_protocol(value: object, field_path: str) -> Protocol:
    """Parse a transport protocol."""
    try:
        return Protocol(value)
    except ValueError as exc:
        raise ManifestError(f"{field_path} should be TCP, UDP or SCTP, not {quote(value)}") from exc


def parse_port_name(value: object, field_path: str) -> str:
    """Parse the name of a port."""
    name = expect_text(value, field_path)
    if not _PORT_NAME.fullmatch(name):
        raise ManifestError(f"{field_path} should be a number or the name of a port, not {quote(name)}")
    return name

"""Input of the policy controller: nftables and NFLOG messages from the kernel, and endpoints from the router.

Input: one octet of mode, the rest. Modes: 0 notifications and errors, 1 reports of refused packets, 2 JSON endpoints.
Allowed: a value; `MalformedNetlink`; for endpoints `RemoteError`.
"""

import json

from weave.errors import RemoteError
from weave.netlink.codec import MalformedNetlink, Message, attribute, encode_message, split_datagram
from weave.netlink.netfilter.nftables import (
    NFPROTO_BRIDGE,
    NftSetElement,
    changed_table_name,
    element_transaction,
    read_table_fingerprint,
)
from weave.netlink.netfilter.packet_log import PAYLOAD, PREFIX, ULOG_PACKET
from weave.npc.endpoints import parse_router_endpoints
from weave.npc.kernel.reports import parse_denied_packets

NOTICES, REPORTS, ENDPOINTS = range(3)


def target(data: bytes) -> None:
    if not data:
        return
    mode, body = data[0] % 3, data[1:]
    if mode == ENDPOINTS:
        read_json(body)
        return
    try:
        if mode == REPORTS:
            assert len(parse_denied_packets(body)) <= len(body) // 16
            return
        for notice in split_datagram(body):
            changed_table_name(notice)
            read_table_fingerprint(notice.body)
    except MalformedNetlink:
        return


def read_json(body: bytes) -> None:
    try:
        value = json.loads(body)
    except ValueError, RecursionError:
        return
    try:
        _, endpoints = parse_router_endpoints(value)
    except RemoteError:
        return
    for endpoint in endpoints:
        assert endpoint.namespaced_name.name == endpoint.container or endpoint.pod


_BATCH = b"".join(
    encode_message(message, number)
    for number, message in enumerate(
        element_transaction([], [NftSetElement(NFPROTO_BRIDGE, "weave-npc", "admitted4", bytes([10, 32, 0, 1]))])
    )
)
_PACKET = bytes.fromhex("4500003c00004000400600000a2000010a200002c3500050")
SEEDS: list[bytes] = [
    bytes([NOTICES]) + _BATCH,
    bytes([NOTICES]) + encode_message(Message(2, 0, b"\xfe\xff\xff\xff"), 1),
    bytes([REPORTS])
    + encode_message(Message(ULOG_PACKET, 0, bytes(4) + attribute(PREFIX, b"tag\0") + attribute(PAYLOAD, _PACKET)), 0),
    bytes([ENDPOINTS])
    + json.dumps(
        {
            "generation": 1,
            "endpoints": [
                {
                    "mac": "02:00:00:00:00:01",
                    "container": "c",
                    "addresses": ["10.32.0.1/12", "fd00::1/64"],
                    "nickname": "h",
                    "peer": "p",
                    "local": True,
                    "labels": {"app": "web"},
                }
            ],
        }
    ).encode(),
]

"""The record of the guest bridges that the host's firewall would not filter without weave. No I/O.

A bridge is recorded while br_netfilter is off. If another program than weave then turns br_netfilter on, the operator
may want the bridges filtered, so the record is dropped. Once weave has been the cause, the record stays, because the
start order after a boot says nothing about the cause.
"""

import json
from collections.abc import Collection
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from weave.net.host.bridges import HostBridges

MAX_ENTRIES = 1024
"""Bounds the number of firewall rules. Bridges that no longer exist are forgotten first."""


@dataclass(frozen=True, slots=True)
class BridgeRecord:
    """The bridges that were seen unfiltered."""

    unfiltered: frozenset[tuple[str, int]] = frozenset()
    """Pairs of a bridge and an IP version. A missing bridge stays, because it may appear late in a boot."""
    is_weave_the_cause: bool = False
    """weave has caused br_netfilter to filter these bridges."""


def update_record(record: BridgeRecord, host: HostBridges, docker_bridges: Collection[str]) -> BridgeRecord:
    """Return the record after a reading of the host. `docker_bridges` are the bridges that Docker's rules name."""
    now_filtered = {entry for entry in record.unfiltered if entry[1] in host.filtered_versions}
    is_weave_the_cause = record.is_weave_the_cause or (bool(now_filtered) and host.weave_needs_filtering)
    kept = record.unfiltered if is_weave_the_cause else record.unfiltered - now_filtered
    seen = {(bridge, version) for bridge in host.guest_port_counts for version in {4, 6} - host.filtered_versions}
    entries = sorted(
        (entry for entry in kept | seen if entry[0] not in host.others and entry[0] not in docker_bridges),
        key=lambda entry: (entry[0] not in host.guest_port_counts, entry),
    )
    return BridgeRecord(frozenset(entries[:MAX_ENTRIES]), is_weave_the_cause and bool(entries))


def encode_record(record: BridgeRecord) -> str:
    """Return the text of the record's file."""
    return json.dumps({"unfiltered": sorted(record.unfiltered), "is_weave_the_cause": record.is_weave_the_cause})


def decode_record(text: bytes) -> BridgeRecord:
    """Parse the result of `encode_record`; raise `ValueError` if the text is damaged."""
    try:
        stored = json.loads(text)
        unfiltered = frozenset((str(bridge), int(version)) for bridge, version in stored["unfiltered"])
        return BridgeRecord(unfiltered, stored["is_weave_the_cause"] is True)
    except (KeyError, TypeError) as exc:
        raise ValueError("unknown format") from exc

"""Serialize a host's flow records, so that the flow counters survive a router restart. No I/O.

The kernel keeps counting during the restart. The snapshot includes the kernel's counters, so the restarted router
can compute their increase. Times are monotonic; a reboot resets both that clock and the kernel's counters.
"""

import json
from array import array

from weave.api.flows import FlowEndReport
from weave.features.flows.aggregation import WIDTH, CountedFlow, FlowStore
from weave.features.flows.endpoints import EndpointNames
from weave.features.flows.ruleset import PROTOCOLS, SETS, read_key

FORMAT = 1


def encode_store(store: FlowStore) -> str:
    """Return the flow store as JSON."""
    ends: dict[tuple[str, ...], int] = {}

    def number(end: FlowEndReport) -> int:
        return ends.setdefault((end["Name"], end["Address"], end["NickName"], end["ContainerID"]), len(ends))

    flows = [
        [flow.key.hex(), number(flow.client), number(flow.server), int(flow.is_served), flow.last, flow.slots.tolist()]
        for flow in (*store.past, *store.flows.values())
    ]
    seen = {name: {key.hex(): total for key, total in totals.items()} for name, totals in store.seen.items()}
    return json.dumps({"format": FORMAT, "seen": seen, "ends": list(ends), "flows": flows})


def decode_store(text: str, ends: EndpointNames) -> FlowStore:
    """Return the saved flow store; raise `ValueError` if the text is invalid."""
    store = FlowStore(ends)
    try:
        document = json.loads(text)
        if document["format"] != FORMAT:
            raise ValueError(f"flow snapshot format {document['format']!r} is not supported")
        known: list[FlowEndReport] = [
            {"Name": str(name), "Address": str(address), "NickName": str(nickname), "ContainerID": str(container)}
            for name, address, nickname, container in document["ends"]
        ]
        for text_key, client, server, is_served, last, slots in document["flows"]:
            key = bytes.fromhex(text_key)
            if read_key(key).protocol not in PROTOCOLS or len(slots) % WIDTH:
                raise ValueError("invalid flow")
            if key in store.flows:
                store.past.append(store.flows[key])
            store.flows[key] = CountedFlow(
                known[client], known[server], key, bool(is_served), float(last), array("Q", slots)
            )
        store.set_baseline(
            {
                name: {bytes.fromhex(key): int(total) for key, total in document["seen"].get(name, {}).items()}
                for name in SETS
            }
        )
    except (KeyError, TypeError, IndexError, AttributeError, OverflowError, RecursionError) as exc:
        raise ValueError(f"a field of the flow snapshot is missing or has the wrong type: {exc!r}") from exc
    return store

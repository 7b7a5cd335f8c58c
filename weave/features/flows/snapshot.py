"""Serialize a host's flow records, so that the flow counters survive a router restart. No I/O.

The kernel keeps counting during the restart. The snapshot includes the kernel's counters, so the restarted router
can compute their increase. Times are monotonic; a reboot resets both that clock and the kernel's counters.
"""

import json
from array import array

from weave.api.monitoring.flows import FlowEndpointReport, build_flow_endpoint, collect_workloads
from weave.features.flows.aggregation import WIDTH, CountedFlow, FlowStore
from weave.features.flows.endpoints import EndpointNameResolver
from weave.features.flows.ruleset import PROTOCOLS, SETS, decode_flow_key

FORMAT = 1


def encode_flow_store(store: FlowStore) -> str:
    """Return the flow store as JSON."""
    endpoints: dict[tuple[str, ...], int] = {}

    def number(endpoint: FlowEndpointReport) -> int:
        return endpoints.setdefault(
            (endpoint["Name"], endpoint["Address"], endpoint["NickName"], endpoint["ContainerID"]), len(endpoints)
        )

    counted = (*store.flows_of_removed_containers, *store.flows.values())
    flows = [
        [
            flow.key.hex(),
            number(flow.client),
            number(flow.server),
            int(flow.has_external_client),
            flow.last_seen_at,
            flow.minute_buckets.tolist(),
        ]
        for flow in counted
    ]
    seen = {
        name: {key.hex(): total for key, total in totals.items()} for name, totals in store.last_counter_totals.items()
    }
    workloads = collect_workloads(endpoint for flow in counted for endpoint in (flow.client, flow.server))
    names = {index: flow.dns_names for index, flow in enumerate(counted) if flow.dns_names}
    return json.dumps(
        {
            "format": FORMAT,
            "seen": seen,
            "ends": list(endpoints),
            "flows": flows,
            "workloads": workloads,
            "names": names,
            "truncated": store.truncated_at,
        }
    )


def decode_flow_store(text: str, endpoints: EndpointNameResolver) -> FlowStore:
    """Return the saved flow store; raise `ValueError` if the text is invalid."""
    store = FlowStore(endpoints)
    try:
        document = json.loads(text)
        if document["format"] != FORMAT:
            raise ValueError(f"flow snapshot format {document['format']!r} is not supported")
        workloads = {container: str(workload) for container, workload in document.get("workloads", {}).items()}
        known = [build_flow_endpoint([*map(str, columns)], workloads) for columns in document["ends"]]
        names = {int(index): tuple(map(str, listed)) for index, listed in document.get("names", {}).items()}
        for index, (text_key, client, server, is_served, last, slots) in enumerate(document["flows"]):
            key = bytes.fromhex(text_key)
            if decode_flow_key(key).protocol not in PROTOCOLS or len(slots) % WIDTH:
                raise ValueError("invalid flow")
            if key in store.flows:
                store.flows_of_removed_containers.append(store.flows[key])
            store.flows[key] = CountedFlow(
                known[client], known[server], key, bool(is_served), float(last), array("Q", slots), names.get(index, ())
            )
        store.truncated_at.update({owner: float(time) for owner, time in document.get("truncated", {}).items()})
        store.set_counter_baseline(
            {
                name: {bytes.fromhex(key): int(total) for key, total in document["seen"].get(name, {}).items()}
                for name in SETS
            }
        )
    except (KeyError, TypeError, IndexError, AttributeError, OverflowError, RecursionError) as exc:
        raise ValueError(f"a field of the flow snapshot is missing or has the wrong type: {exc!r}") from exc
    return store

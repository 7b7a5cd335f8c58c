"""The router's metrics that are read from its components, rather than derived from the status report."""

from collections.abc import Iterator

from weave.api.monitoring.samples import Sample, SampleKind
from weave.mesh.service import MeshService
from weave.net.datapath import Datapath
from weave.net.sleeve.control.client import SleeveClient

KERNEL = {
    "attached_total": "Containers attached to the bridge.",
    "detached_total": "Containers detached from the bridge.",
    "netlink_messages_total": "Netlink change requests sent to the kernel.",
    "netlink_refused_total": "Netlink change requests that the kernel rejected.",
    "forwarding_resyncs_total": "Full resyncs of the forwarding database.",
    "device_steps_total": "Changes to the bridge and the tunnel devices.",
    "firewall_changes_total": "Changes to weave's nftables tables.",
    "guard_dropped_total": "Dropped VXLAN packets from unknown hosts and from containers, at the last reading.",
    "source_guard_dropped_total": "Dropped frames with a MAC or address of another container, at the last reading.",
    "remote_endpoints": "Interfaces on other hosts with a forwarding entry in the kernel.",
    "remote_hosts": "Hosts to which broadcasts are flooded.",
    "pruned_groups": "Multicast groups that go only to the hosts with members.",
    "neighbours": "Addresses for which the bridge answers ARP and ND.",
}
"""The help text of each metric of the datapath."""


def mesh_metrics(mesh: MeshService) -> Iterator[Sample]:
    """Return the metrics of gossip, connections and handshakes."""
    yield from _gossip_metrics(mesh)
    yield from _connection_metrics(mesh)
    for reason, count in sorted(mesh.handshake_failure_counts.items()):
        yield Sample(
            "weave_handshake_failures_total",
            "Connections that failed in the handshake.",
            SampleKind.COUNTER,
            count,
            (("reason", reason),),
        )


def _gossip_metrics(mesh: MeshService) -> Iterator[Sample]:
    for view in mesh.core.channel_counters():
        labels = (("channel", view.channel),)
        yield Sample("weave_gossip_entries", "Entries in a gossip channel.", SampleKind.GAUGE, view.entry_count, labels)
        yield Sample(
            "weave_gossip_merges_total",
            "New entries that were merged.",
            SampleKind.COUNTER,
            view.merged_entry_count,
            labels,
        )
        yield Sample(
            "weave_gossip_sent_bytes_total", "Bytes of gossip sent.", SampleKind.COUNTER, view.sent_bytes, labels
        )


def _connection_metrics(mesh: MeshService) -> Iterator[Sample]:
    for view in mesh.core.connections():
        link = mesh.connection_transport(view.connection_id)
        labels = (("peer", view.peer), ("nickname", view.nickname))
        if view.rtt_s is not None:
            yield Sample(
                "weave_connection_rtt_seconds", "Round trip of heartbeats.", SampleKind.GAUGE, view.rtt_s, labels
            )
        if link is not None:
            yield Sample(
                "weave_connection_sent_bytes_total",
                "Bytes sent on open control connections.",
                SampleKind.COUNTER,
                link.sent_bytes,
                labels,
            )
            yield Sample(
                "weave_connection_received_bytes_total",
                "Bytes received on open control connections.",
                SampleKind.COUNTER,
                link.received_bytes,
                labels,
            )


def sleeve_metrics(sleeve: SleeveClient) -> Iterator[Sample]:
    """Return the metrics of the sleeve."""
    for name, status in sorted(sleeve.statuses.items()):
        labels = (("peer", name),)
        if status.rtt_s is not None:
            yield Sample(
                "weave_sleeve_rtt_seconds", "Round trip on an encrypted path.", SampleKind.GAUGE, status.rtt_s, labels
            )
        yield Sample(
            "weave_sleeve_loss_ratio",
            "Share of lost probes on an encrypted path.",
            SampleKind.GAUGE,
            status.loss,
            labels,
        )
        yield Sample(
            "weave_sleeve_sent_bytes_total",
            "Bytes of containers' frames sent.",
            SampleKind.COUNTER,
            status.sent,
            labels,
        )
        yield Sample(
            "weave_sleeve_received_bytes_total",
            "Bytes of containers' frames received.",
            SampleKind.COUNTER,
            status.received,
            labels,
        )
    for event, count in sorted(sleeve.counters.items()):
        yield Sample(
            "weave_sleeve_events_total",
            "Drops, rejections and retransmissions of the sleeve.",
            SampleKind.COUNTER,
            count,
            (("event", event),),
        )
    yield Sample(
        "weave_sleeve_starts_total", "Sleeve processes started by this router.", SampleKind.COUNTER, sleeve.starts
    )


def datapath_metrics(datapath: Datapath) -> Iterator[Sample]:
    """Return the metrics of the datapath."""
    counters = datapath.counters()
    for name, text in KERNEL.items():
        kind = SampleKind.COUNTER if name.endswith("_total") else SampleKind.GAUGE
        yield Sample(f"weave_{name}", text, kind, counters[name])

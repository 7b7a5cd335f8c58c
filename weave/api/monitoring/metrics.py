"""Metrics in Prometheus' text format: Weave Net's metrics under their old names, and additional metrics.

Each scrape computes the metrics from the status report and the controllers' counters. This module keeps no state.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.core import Metric as MetricFamily
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector

from weave.api.monitoring.samples import HistogramMetric, LatencyHistogram, Metric, Sample, SampleKind
from weave.api.report import DnsReport, IpamReport, Report

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"


class _MetricCollector(Collector):
    """A Prometheus collector for weave's metrics."""

    def __init__(self, metrics: Iterable[Metric]) -> None:
        self._metrics_by_name: dict[str, list[Metric]] = defaultdict(list)
        for metric in metrics:
            self._metrics_by_name[metric.name].append(metric)

    def collect(self) -> Iterator[MetricFamily]:
        """Yield one Prometheus metric family for each metric name."""
        for name in sorted(self._metrics_by_name):
            yield _build_metric_family(name, self._metrics_by_name[name])


def render_metrics(report: Report, further_metrics: Sequence[Metric]) -> str:
    """Return the metrics of a status report and `further_metrics`, in Prometheus' text format."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_MetricCollector([*metrics_from_report(report), *further_metrics]))
    ProcessCollector(registry=registry)
    return generate_latest(registry).decode("utf-8")


def _build_metric_family(name: str, metrics: Sequence[Metric]) -> MetricFamily:
    first = metrics[0]
    if isinstance(first, HistogramMetric):
        histogram = HistogramMetricFamily(name, first.help, labels=[key for key, _ in first.labels])
        for metric in metrics:
            assert isinstance(metric, HistogramMetric)
            histogram.add_metric(
                [value for _, value in metric.labels], _cumulative_buckets(metric.histogram), metric.histogram.sum_s
            )
        return histogram
    is_counter = first.kind is SampleKind.COUNTER
    family = (CounterMetricFamily if is_counter else GaugeMetricFamily)(name, first.help)
    for metric in metrics:
        assert isinstance(metric, Sample)
        family.add_sample(f"{family.name}_total" if is_counter else name, dict(metric.labels), metric.value)
    return family


def _cumulative_buckets(latencies: LatencyHistogram) -> list[tuple[str, float]]:
    """Return cumulative histogram buckets, as the Prometheus format requires."""
    total = 0
    buckets: list[tuple[str, float]] = []
    for bound, count in zip([*map(str, latencies.bucket_bounds_s), "+Inf"], latencies.bucket_counts, strict=True):
        total += count
        buckets.append((bound, float(total)))
    return buckets


def metrics_from_report(report: Report) -> list[Sample]:
    """Return the metrics that are derived from the report."""
    return [
        _gauge("weave_ready", "1 once peers can connect and containers can be attached.", report["Ready"]),
        _gauge("weave_build_info", "Version of this router.", 1, version=report["Version"]),
        _gauge(
            "weave_host_info",
            "Name and nickname of this host, as in `peer` and `nickname` of other metrics.",
            1,
            peer=report["Router"]["Name"],
            nickname=report["Router"]["NickName"],
        ),
        *_mesh_samples(report),
        *(_ipam_samples(report["IPAM"]) if report["IPAM"] is not None else ()),
        *(_ipv6_ring_samples(report["IPAM6"]) if report["IPAM6"] is not None else ()),
        *(
            sample
            for family, ipam in (("4", report["IPAM"]), ("6", report["IPAM6"]))
            if ipam is not None
            for sample in _ipam_usage_samples(ipam, family)
        ),
        *(_dns_samples(report["DNS"], report["Router"]["Name"]) if report["DNS"] is not None else ()),
        *_datapath_samples(report),
    ]


def _mesh_samples(report: Report) -> Iterator[Sample]:
    router = report["Router"]
    connections = Counter(
        (
            connection["State"],
            str(connection["Attrs"].get("mode", "")),
            "yes" if connection["Attrs"].get("encrypted") else "",
        )
        for connection in router["Connections"]
    )
    for (state, mode, encryption), count in sorted(connections.items()):
        yield _gauge(
            "weave_connections",
            "Connections to peers and targets.",
            count,
            state=state,
            type=mode,
            encryption=encryption,
        )
    yield _counter("weave_connection_terminations_total", "Connections that ended.", router["TerminationCount"])
    reachable = Counter(str(peer["Reachable"]).lower() for peer in router["Peers"])
    for word in ("false", "true"):
        yield _gauge("weave_peers", "Known peers, including this peer.", reachable[word], reachable=word)
    for reason, count in sorted(router["Refused"].items()):
        yield _counter("weave_refused_total", "Records and handshakes refused.", count, reason=reason)
    yield _gauge("weave_warnings", "Warnings in `weave status`.", len(router["Warnings"]))


def _ipam_samples(ipam: IpamReport) -> Iterator[Sample]:
    lost = [owner for owner in ipam["Owners"] if not owner["Reachable"]]
    yield _gauge("weave_ips", "Addresses in use on this host.", ipam["ActiveIPs"], state="local-used")
    yield _gauge("weave_max_ips", "Addresses in the range.", ipam["RangeNumIPs"])
    yield _gauge("weave_ipam_unreachable_count", "Unreachable peers that own addresses.", len(lost))
    yield _gauge(
        "weave_ipam_unreachable_percentage",
        "Share of the range that unreachable peers own.",
        sum(owner["Percent"] for owner in lost),
    )
    yield _gauge(
        "weave_ipam_owned_ips",
        "Addresses that this peer owns.",
        sum(owner["IPs"] for owner in ipam["Owners"] if owner["Active"] is not None),
    )
    yield _gauge("weave_ipam_ranges", "Ranges in the ring.", len(ipam["Entries"]))
    yield _gauge("weave_ipam_conflicts", "Ranges with conflicting owners.", len(ipam["Conflicts"]))
    yield _gauge("weave_ipam_pending_allocates", "Requests that wait for an address.", len(ipam["PendingAllocates"]))
    yield _gauge("weave_ipam_pending_claims", "Claims that wait for other peers.", len(ipam["PendingClaims"]))


def _ipam_usage_samples(ipam: IpamReport, family: str) -> Iterator[Sample]:
    """Yield the metrics of an IPAM ring, with the names and units that Prometheus recommends."""
    lost = sum(owner["Percent"] for owner in ipam["Owners"] if not owner["Reachable"])
    owned = sum(owner["IPs"] for owner in ipam["Owners"] if owner["Active"] is not None)
    yield _gauge("weave_addresses", "Addresses of the range.", ipam["RangeNumIPs"], family=family)
    yield _gauge("weave_owned_addresses", "Addresses that this host owns and can allocate.", owned, family=family)
    yield _gauge("weave_used_addresses", "Addresses in use on this host.", ipam["ActiveIPs"], family=family)
    yield _gauge(
        "weave_unreachable_addresses_ratio", "Share of the range that unreachable hosts own.", lost / 100, family=family
    )


def _ipv6_ring_samples(ipam: IpamReport) -> Iterator[Sample]:
    for sample in _ipam_samples(ipam):
        yield replace(sample, labels=(*sample.labels, ("family", "6")))


def _dns_samples(dns: DnsReport, local_peer: str) -> Iterator[Sample]:
    own = sum(entry["Origin"] == local_peer for entry in dns["Entries"])
    yield _gauge("weave_dns_entries", "Names registered on this host.", own)
    yield _gauge("weave_dns_entries_cluster", "Names registered anywhere.", len(dns["Entries"]))
    for key, count in sorted(dns["Counters"].items()):
        word = re.sub(r"[^a-z0-9]+", "_", key.lower()).strip("_")
        yield _counter(f"weave_dns_{word}_total", f"DNS server: {key}.", count)


def _datapath_samples(report: Report) -> Iterator[Sample]:
    for mode, count in sorted(Counter(link["Mode"] for link in report["Links"]).items()):
        yield _gauge("weave_links", "Data links to peers.", count, mode=mode)
    for link in report["Links"]:
        yield _gauge(
            "weave_link_info",
            "The data link to each host.",
            1,
            peer=link["Peer"],
            nickname=link["NickName"],
            mode=link["Mode"],
        )
    local = sum(endpoint["Local"] for endpoint in report["Endpoints"])
    yield _gauge("weave_endpoints", "Container interfaces on the network.", local, origin="local")
    yield _gauge(
        "weave_endpoints", "Container interfaces on the network.", len(report["Endpoints"]) - local, origin="remote"
    )
    yield _gauge("weave_bridge_mtu_bytes", "MTU of the bridge.", report["Bridge"]["MTU"])


def _gauge(name: str, text: str, value: float, **labels: str) -> Sample:
    return Sample(name, text, SampleKind.GAUGE, float(value), tuple(labels.items()))


def _counter(name: str, text: str, value: float, **labels: str) -> Sample:
    return Sample(name, text, SampleKind.COUNTER, float(value), tuple(labels.items()))

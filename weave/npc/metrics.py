"""Export the policy controller's metrics in the Prometheus text format. Weave Net's metrics keep their names."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from types import MappingProxyType

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric, UntypedMetricFamily
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector

from weave.npc.controller import PolicyController

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"


@dataclass(frozen=True, slots=True, eq=False)
class _ControllerCollector(Collector):
    """Collects the controller's counters on each scrape."""

    controller: PolicyController
    drop_counters: Mapping[str, int]
    """The kernel's drop counters, by name."""
    http_request_counts: Mapping[tuple[str, str], int]
    """The number of HTTP requests, by policy and verdict."""

    def collect(self) -> Iterator[Metric]:
        """Yield the policy controller's metrics as Prometheus metric families."""
        controller = self.controller
        done = self.controller.enforcer.update_counters
        blocked = CounterMetricFamily(
            "weavenpc_blocked_connections",
            "Denied packets that the kernel logged, at a bounded rate.",
            labels=["protocol", "dport"],
        )
        for where, count in sorted(controller.denied_packets_by_port.items()):
            blocked.add_metric(where, count)
        yield blocked
        yield CounterMetricFamily(
            "weavenpc_refused_requests", "HTTP requests denied by policy.", value=controller.denied_http_request_count
        )
        requests = CounterMetricFamily(
            "weavenpc_requests", "HTTP requests and TLS connections with HTTP rules.", labels=["policy", "verdict"]
        )
        for labels, count in sorted(self.http_request_counts.items()):
            requests.add_metric(labels, count)
        yield requests
        dropped = CounterMetricFamily(
            "weavenpc_dropped_packets", "Packets dropped by policy, by counter.", labels=["where"]
        )
        for name, count in sorted(self.drop_counters.items()):
            dropped.add_metric([name], count)
        yield dropped
        yield CounterMetricFamily(
            "weavenpc_policy_enforcement_errors", "Failed updates of the nftables rules.", value=done.failed_updates
        )
        # Weave Net's name, without `_total`, which the library always adds to a counter.
        yield UntypedMetricFamily(
            "weavenpc_policy_enforcement_errors", "Failed updates (Weave Net's metric name).", value=done.failed_updates
        )
        yield CounterMetricFamily(
            "weavenpc_repairs", "Rule reloads after changes by another process.", value=done.drift_repairs
        )
        changes = CounterMetricFamily("weavenpc_changes", "Updates of the nftables rules.", labels=["kind"])
        for kind, count in (
            ("full", done.full_loads),
            ("structural", done.chain_or_set_updates),
            ("elements", done.element_only_updates),
        ):
            changes.add_metric([kind], count)
        yield changes
        yield CounterMetricFamily(
            "weavenpc_domain_ips_rejected",
            "IPs in DNS replies that were not allowed, because their domain has reached its limit of IPs.",
            value=controller.domain_learner.address_cache.ips_rejected_by_limit_count,
        )
        yield CounterMetricFamily(
            "weavenpc_dns_socket_overflows",
            "Overflows of the socket for DNS replies, which lose replies.",
            value=controller.domain_learner.socket_overflow_count,
        )
        failures = CounterMetricFamily("weavenpc_reconcile_failures", "Failed reconcile passes.", labels=["reconciler"])
        for reconciler in controller.reconcilers:
            failures.add_metric([reconciler.name], reconciler.failure_count)
        yield failures
        yield GaugeMetricFamily(
            "weavenpc_ready", "1 while the loaded rules match the policies.", value=controller.is_ready
        )
        yield GaugeMetricFamily(
            "weavenpc_problems",
            "Invalid objects and unreadable files.",
            value=sum(1 for store in controller.stores for _ in store.problems()),
        )
        yield GaugeMetricFamily(
            "weavenpc_compile_seconds",
            "Duration of the last compilation.",
            value=controller.reconcile_durations.compile_s,
        )
        yield GaugeMetricFamily(
            "weavenpc_enforce_seconds",
            "Duration of the last kernel update.",
            value=controller.reconcile_durations.enforce_s,
        )


def render_metrics(
    controller: PolicyController,
    dropped: Mapping[str, int],
    requests: Mapping[tuple[str, str], int] = MappingProxyType({}),
) -> str:
    """Return all metrics as text."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_ControllerCollector(controller, dropped, requests))
    ProcessCollector(registry=registry)
    return generate_latest(registry).decode("utf-8")

"""Serve the controller's status, manifests and rules on a unix socket, and its metrics over TCP.

    unix socket (root only)   GET /policy/status · /policy/state · /policy/kernel?src=&dst=&proto=&port= ·
                              /policy/denials?since= · /policy/unmatched?near= · /policy/selecting?address= ·
                              /policy/matching?labels=&empty= · /policy/closed?address=&ports= · /policy/subjects ·
                              /policy/listing · /metrics · POST /policy/reload?files= · POST /policy/missed
    TCP, read-only            GET /metrics · /ready · /live

`/policy/state` lets a client evaluate policies itself: the key `manifests` lists the original policies, and the pods
with their actual addresses. `/policy/reload` makes the listed policy files, one per line, skip the debounce. All other
routes are read-only.
"""

import json
import logging
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import islice
from pathlib import Path

import trio
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp

from weave.api.server.connection import SharedServerState, WriteTimeoutStream, serve_connection
from weave.api.server.rebinding import DnsRebindingGuard
from weave.api.server.sockets import device_and_inode, listen_tcp, listen_unix, remove_unix_socket
from weave.defaults import MAX_PORT
from weave.errors import EnvironmentFailure, LocalError, RemoteError
from weave.model.addresses import ip_address
from weave.model.containers.bridge_services import bridge_services_to_json
from weave.nft.hooks import ADMISSION, POLICY
from weave.nft.runner import read_packet_counters
from weave.npc.controller import PolicyController
from weave.npc.denials import KEPT_S
from weave.npc.explain.bypasses import find_bypassed_denials, find_namespace_escapes
from weave.npc.explain.closed_ports import Ports, find_closed_ports
from weave.npc.explain.endpoints import parse_port
from weave.npc.explain.label_matches import list_policies_matching_labels
from weave.npc.explain.listing import build_listing
from weave.npc.explain.named_peers import find_denied_named_clients
from weave.npc.explain.unmatched import find_unmatched_selectors, unmatchable_peer_warnings
from weave.npc.placement import PodSource
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PolicyIndex
from weave.npc.policy.model import (
    SERVICE_ACCOUNT_LABEL,
    ClusterSnapshot,
    Direction,
    Namespace,
    NamespacedName,
    Node,
    Pod,
    PolicyOrigin,
    Protocol,
    Tier,
)
from weave.npc.policy.parsing.label_policies import list_label_policies
from weave.npc.policy.parsing.objects import MESH_ADDRESS
from weave.npc.policy.parsing.workloads import SERVICE_NAME_LABEL
from weave.npc.ruleset.interpreter import NewConnectionPacket, SimulatedVerdict, simulate_packet
from weave.npc.source.missed_changes import select_affected_containers
from weave.wire import expect_map

log = logging.getLogger("weave.npc")

MAX_CONNECTIONS = 32
IDLE_DEADLINE_S = 15.0
VERDICTS = ("allowed", "refused")
FROM_LOCAL_HOST = SimulatedVerdict(is_allowed=True, deciding_rule_comment="the host's own packets are not filtered")


async def serve_unix(
    controller: PolicyController, path: Path, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Serve all HTTP endpoints on a unix socket until cancelled."""
    with listen_unix(path) as listener:
        socket_identity = device_and_inode(path)
        try:
            listener.setblocking(False)
            await _serve(
                _build_unix_socket_app(controller),
                trio.SocketListener(trio.socket.from_stdlib_socket(listener)),
                lambda: task_status.started(),  # noqa: PLW0108 - ASYNC128 looks for the call
            )
        finally:
            remove_unix_socket(path, socket_identity)


async def serve_tcp(
    controller: PolicyController, host: str, port: int, task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED
) -> None:
    """Serve metrics and readiness over TCP until cancelled.

    Pass the bound TCP port to `task_status`. If `port` is 0, the kernel chooses the port.
    """
    with listen_tcp(host, port) as listener:
        bound: int = listener.getsockname()[1]
        listener.setblocking(False)
        app = (
            DnsRebindingGuard(_build_metrics_app(controller))
            if ip_address(host).is_loopback
            else _build_metrics_app(controller)
        )
        await _serve(
            app, trio.SocketListener(trio.socket.from_stdlib_socket(listener)), lambda: task_status.started(bound)
        )


async def _serve(app: ASGIApp, listener: trio.SocketListener, started: Callable[[], None]) -> None:
    shared = SharedServerState(app, log, IDLE_DEADLINE_S)
    room = trio.CapacityLimiter(MAX_CONNECTIONS)

    async def serve_one(accepted: trio.SocketStream) -> None:
        stream = WriteTimeoutStream(accepted)
        try:
            room.acquire_nowait()
        except trio.WouldBlock:
            stream.abort()
            return
        try:
            await serve_connection(shared, stream)
        except* Exception:
            log.debug("closing a client connection after an error", exc_info=True)
        finally:
            stream.abort()
            room.release()

    async with trio.open_nursery() as nursery:
        await nursery.start(trio.serve_listeners, serve_one, [listener])
        started()


def _build_unix_socket_app(controller: PolicyController) -> Starlette:
    async def denials(request: Request) -> Response:
        counts = await controller.http_proxy.read_request_counts()
        return _json_response(partial(_get_denials, controller, counts), request)

    async def missed(request: Request) -> Response:
        return _json_response(partial(_get_affected_containers, controller, await request.body()), request)

    return Starlette(
        routes=[
            Route("/policy/status", _json_handler(partial(_get_status, controller))),
            Route("/policy/state", _json_handler(partial(_get_cluster_snapshot, controller))),
            Route("/policy/listing", _json_handler(partial(_get_listing, controller))),
            Route("/policy/kernel", _json_handler(partial(_trace_loaded_rules, controller))),
            Route("/policy/denials", denials),
            Route("/policy/unmatched", _json_handler(partial(_get_unmatched_selectors, controller))),
            Route("/policy/selecting", _json_handler(partial(_get_selecting_policies, controller))),
            Route("/policy/matching", _json_handler(partial(_get_matching_policies, controller))),
            Route("/policy/closed", _json_handler(partial(_get_closed_ports, controller))),
            Route("/policy/named", _json_handler(partial(_get_denied_named_clients, controller))),
            Route("/policy/subjects", _json_handler(partial(_get_subjects, controller))),
            Route("/policy/missed", missed, methods=["POST"]),
            Route("/policy/reload", _json_handler(partial(_reload_files, controller)), methods=["POST"]),
            *_build_metrics_app(controller).routes,
        ]
    )


def _build_metrics_app(controller: PolicyController) -> Starlette:
    async def metrics(_: Request) -> Response:
        from weave.npc.metrics import CONTENT_TYPE, render_metrics  # the library takes 2 MiB

        text = render_metrics(
            controller, await _read_drop_counters(), await controller.http_proxy.read_request_counts()
        )
        return PlainTextResponse(text, media_type=CONTENT_TYPE)

    async def ready(_: Request) -> Response:
        return PlainTextResponse(
            f"{controller.enforcement_error or 'policy is enforced'}\n", 200 if controller.is_ready else 503
        )

    async def live(_: Request) -> Response:
        return PlainTextResponse("running\n")

    return Starlette(routes=[Route("/metrics", metrics), Route("/ready", ready), Route("/live", live)])


def _json_handler(compose: Callable[[Request], object]) -> Callable[[Request], object]:
    async def handle(request: Request) -> Response:
        return _json_response(compose, request)

    return handle


def _json_response(compose: Callable[[Request], object], request: Request) -> Response:
    try:
        return JSONResponse(compose(request))
    except (ValueError, LocalError, RemoteError) as exc:
        return JSONResponse({"error": str(exc), "reason": "usage"}, 400)


async def _read_drop_counters() -> Mapping[str, int]:
    """Return the kernel's drop counters, or no counters if they cannot be read: a scrape must not fail."""
    try:
        return {
            f"{table.family} {name}": count
            for table in (POLICY, ADMISSION)
            for name, count in (await read_packet_counters(table)).items()
        }
    except EnvironmentFailure:
        return {}


def _reload_files(controller: PolicyController, request: Request) -> object:
    controller.reload_policy_files(request.query_params.get("files", "").split("\n"))
    return {}


def _get_status(controller: PolicyController, _: Request) -> object:
    placed = controller.compiler_input
    cluster = ClusterSnapshot() if placed is None else placed.cluster
    return {
        "ready": controller.is_ready,
        "starting": controller.is_starting,
        "trouble": controller.enforcement_error,
        "mode": controller.pod_source.value,
        "node": controller.node_name,
        "started_by": controller.starter,
        "network": _describe_network_set(controller),
        "source": _describe_source(controller),
        "router": {"socket": str(controller.router_socket), "trouble": controller.router_watcher.error},
        "reports": controller.denial_logging_error,
        "policies": len(cluster.policies),
        "cluster_policies": len(cluster.cluster_policies),
        "pods": len(cluster.pods),
        "local_pods": 0 if placed is None else len(placed.local_pods.addresses_by_pod),
        "pending": [] if placed is None else sorted(map(str, placed.pods_awaiting_metadata)),
        "problems": _list_problems(controller, cluster),
        "policies_with_problems": _list_policies_with_problems(controller),
        "invalid_labels": _list_invalid_labels(controller),
        "namespace_escapes": list(find_namespace_escapes(cluster, placed.local_pods.addresses_by_pod))
        if placed and controller.pod_source is PodSource.CONTAINERS
        else [],
        "kernel": _describe_kernel(controller),
        "names": {
            "known": len(cluster.addresses_by_domain),
            "addresses": sum(map(len, cluster.addresses_by_domain.values())),
            "trouble": controller.domain_rules_error,
        },
        "http": _describe_http_proxy(controller),
        "times": {
            "compile_s": controller.reconcile_durations.compile_s,
            "enforce_s": controller.reconcile_durations.enforce_s,
        },
    }


def _describe_source(controller: PolicyController) -> object:
    directory = controller.policy_source.directory
    health = controller.policy_store.source_health
    return {
        "synced": controller.policy_store.is_synced,
        "well": health.is_healthy,
        "state": health.message,
        "directory": None if directory is None else str(directory.resolve()),
        "held_removals": list(map(str, health.held_removals)),
        "skipped_paths": list(health.skipped_paths),
        "overridden_policies": list(health.overridden_policies),
        "conflicting_files": list(health.conflicting_files),
    }


def _list_problems(controller: PolicyController, cluster: ClusterSnapshot) -> object:
    network_health = controller.set_watcher.store.source_health
    label_policies = [policy for policy, _, _ in list_label_policies(cluster)]
    return [
        {"object": str(identity), "problem": problem}
        for identity, problem in (
            *(problem for store in controller.stores for problem in store.problems()),
            ("the network's policies", "" if network_health.is_healthy else network_health.message),
            *((policy.display_name, problem) for policy in label_policies for problem in policy.problems),
            *unmatchable_peer_warnings(cluster),
            ("host addresses", controller.unknown_host_ips_warning),
        )
        if problem
    ]


def _list_policies_with_problems(controller: PolicyController) -> object:
    return sorted(
        {
            str(identity)
            for identity, _ in (
                *(problem for store in controller.stores for problem in store.policy_problems()),
                *controller.policy_store.invalid_objects.items(),
            )
        }
    )


def _list_invalid_labels(controller: PolicyController) -> object:
    if (placed := controller.compiler_input) is None:
        return []
    return [
        {"container": str(key), "container_id": pod.container_id, "problem": problem}
        for policy, pod, _ in list_label_policies(placed.cluster)
        if (key := NamespacedName(pod.namespace, pod.name)) in placed.local_pods.addresses_by_pod
        for problem in policy.problems
    ]


def _describe_kernel(controller: PolicyController) -> object:
    rules = controller.enforcer.loaded_ruleset
    counters = controller.enforcer.update_counters
    return {
        "stands": None not in controller.netlink.table_fingerprints(),
        "intact": controller.enforcer.are_tables_intact(),
        "chains": 0 if rules is None else len(rules.chains),
        "sets": 0 if rules is None else len(rules.sets),
        "full_loads": counters.full_loads,
        "structural_changes": counters.chain_or_set_updates,
        "element_changes": counters.element_only_updates,
        "repairs": counters.drift_repairs,
        "errors": counters.failed_updates,
    }


def _describe_http_proxy(controller: PolicyController) -> object:
    rules = controller.enforcer.loaded_ruleset
    redirects = None if rules is None else rules.proxy_redirects
    return {
        "servers": 0 if redirects is None else len(redirects.bypass_ranges_by_server),
        "running": redirects is not None,
        "trouble": controller.http_proxy.closed_ports_error,
        "limitations": controller.http_proxy.degraded_feature_warnings,
        "privileged": controller.http_proxy.is_privileged,
    }


def _describe_network_set(controller: PolicyController) -> object:
    files, network = controller.stores
    return {
        "version": controller.set_watcher.enforced_version,
        "state": network.source_health.message,
        "also_in_files": sorted(
            str(key)
            for key in files.raw_manifests.keys() & network.objects.keys()
            if files.objects[key] != network.objects[key]
        ),
    }


def _get_subjects(controller: PolicyController, _: Request) -> object:
    """Return each pod IP and direction that a policy selects, with the selecting policies from this host's files."""
    if (placed := controller.compiler_input) is None:
        raise LocalError("nothing is enforced yet")
    index = PolicyIndex(placed.cluster)
    return {
        "subjects": [
            {
                "container": str(key),
                "address": str(address),
                "local": key in placed.local_pods.addresses_by_pod,
                "direction": direction.value,
                "files": [
                    policy.display_name
                    for group in groups
                    for policy in group.all_policies
                    if group.origin is PolicyOrigin.HOST
                ],
            }
            for key, pod in placed.cluster.pods.items()
            for direction in Direction
            if (groups := index.policies_by_origin(pod, direction))
            for address in pod.addresses
        ]
    }


def _get_affected_containers(controller: PolicyController, body: bytes, _: Request) -> object:
    """Return the containers of another host that are selected by the policies which that host has missed."""
    if not controller.set_watcher.store.is_synced:
        raise LocalError("the network's policies are not loaded yet")
    query = expect_map(json.loads(body), "the request")
    earlier, containers = (expect_map(query.get(key), key) for key in ("earlier", "containers"))
    return select_affected_containers(
        controller.set_watcher.store,
        {name: str(text) for name, text in earlier.items()},
        {
            container: {key: str(value) for key, value in expect_map(labels, "labels").items()}
            for container, labels in containers.items()
        },
    )


def _latest_cluster(controller: PolicyController) -> ClusterSnapshot:
    return controller.policies if controller.compiler_input is None else controller.compiler_input.cluster


def _get_listing(controller: PolicyController, _: Request) -> object:
    return build_listing(_latest_cluster(controller), controller.policy_store.raw_manifests)


def _get_cluster_snapshot(controller: PolicyController, _: Request) -> object:
    cluster = _latest_cluster(controller)
    return {
        "synced": controller.policy_store.is_synced,
        "manifests": [*_snapshot_to_manifests(cluster), *controller.policy_store.raw_manifests.values()],
        "network_manifests": list(controller.set_watcher.store.raw_manifests.values()),
        "local_manifests": list(controller.set_watcher.local_store.raw_manifests.values()),
        "services": list(_service_manifests(cluster)),
        "containers": {
            str(key): {
                "id": pod.container_id,
                "also_in_default": pod.is_also_in_default,
                "bridge_services": bridge_services_to_json(pod.bridge_services),
            }
            for key, pod in cluster.pods.items()
            if pod.container_id
        },
        **_joined_clusters_json(cluster),
        "foreign_addresses": []
        if controller.compiler_input is None
        else sorted(map(str, controller.compiler_input.local_pods.foreign_addresses)),
        "host_dns": {
            "addresses": list(map(str, cluster.host_dns.weave_dns_addresses)),
            "resolvers": list(map(str, cluster.host_dns.resolvers)),
        },
        "local_networks": None if cluster.local_networks is None else cluster.local_networks.to_json(),
        "domains": {name: sorted(map(str, addresses)) for name, addresses in cluster.addresses_by_domain.items()},
        "frontends": [frontend.to_json() for frontend in controller.destination_watcher.frontends],
    }


def _joined_clusters_json(cluster: ClusterSnapshot) -> Mapping[str, object]:
    """Return the local cluster's name and ranges, and other clusters' endpoints, formatted as in `GET /endpoints`."""
    identity = cluster.cluster_identity
    if not identity.name:
        return {}
    return {
        "cluster": {
            "name": identity.name,
            "ranges": list(map(str, identity.local_cluster_ranges)),
            "network_ranges": list(map(str, identity.clusterset_ranges)),
        },
        "joined_endpoints": [
            {
                "cluster": endpoint.cluster,
                "addresses": list(map(str, endpoint.addresses)),
                "labels": dict(endpoint.labels),
                "host": endpoint.is_host_interface,
                "kubernetes_labels": endpoint.kubernetes_labels.to_dict,
            }
            for endpoint in cluster.joined_cluster_endpoints
        ],
    }


def _snapshot_to_manifests(cluster: ClusterSnapshot) -> Iterator[object]:
    for namespace in cluster.namespaces.values():
        yield _core_v1_manifest(namespace, {})
    for node in cluster.nodes.values():
        yield _core_v1_manifest(
            node,
            {
                "status": {
                    "addresses": [
                        {"type": "InternalIP" if address in node.addresses else MESH_ADDRESS, "address": str(address)}
                        for address in node.all_addresses
                    ]
                }
            },
        )
    for pod in cluster.pods.values():
        yield _core_v1_manifest(
            pod,
            {
                "spec": {
                    "nodeName": pod.node or "",
                    "hostNetwork": pod.host_network,
                    "serviceAccountName": pod.labels.get(SERVICE_ACCOUNT_LABEL),
                    "containers": [
                        {
                            "ports": [
                                {"name": port.name, "containerPort": port.port, "protocol": port.protocol.value}
                                for port in pod.ports
                            ]
                        }
                    ],
                },
                "status": {"podIPs": [{"ip": str(address)} for address in pod.addresses]},
            },
        )


def _service_manifests(cluster: ClusterSnapshot) -> Iterator[object]:
    """Yield the manifests of services and EndpointSlices."""
    for service in cluster.services.values():
        yield {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"namespace": service.namespace, "name": service.name, "labels": dict(service.labels)},
            "spec": {
                "selector": dict(service.selector),
                "ports": [
                    {"protocol": port.protocol.value, "port": port.port, "targetPort": port.target_port}
                    for port in service.ports
                ],
            },
        }
    for endpoint_slice in cluster.endpoint_slices.values():
        yield {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "namespace": endpoint_slice.namespace,
                "name": endpoint_slice.name,
                "labels": {SERVICE_NAME_LABEL: endpoint_slice.service},
            },
            "endpoints": [{"addresses": list(map(str, endpoint_slice.addresses))}],
        }


def _core_v1_manifest(value: Namespace | Node | Pod, parts: Mapping[str, object]) -> object:
    labels = {key: label for key, label in value.labels.items() if key != SERVICE_ACCOUNT_LABEL}
    meta = {"name": value.name, "labels": labels}
    if isinstance(value, Pod):
        meta["namespace"] = value.namespace
    return {"apiVersion": "v1", "kind": type(value).__name__, "metadata": meta, **parts}


def _get_denials(controller: PolicyController, counts: Mapping[tuple[str, str], int], request: Request) -> object:
    """Return the recently denied connections, and the HTTP request counts by policy."""
    since_s = float(request.query_params.get("since", KEPT_S))
    return {
        "denials": controller.denial_log.recent_denials(trio.current_time(), since_s),
        "requests": [
            {"policy": policy, **{verdict: counts.get((policy, verdict), 0) for verdict in VERDICTS}}
            for policy in sorted({policy for policy, _ in counts})
        ],
    }


def _get_unmatched_selectors(controller: PolicyController, request: Request) -> object:
    """Return the policy selectors that match no pod or node.

    The query parameter `near` lists pod IPs. If it is given, NetworkPolicies are checked only in those pods'
    namespaces.
    """
    cluster = ClusterSnapshot() if controller.compiler_input is None else controller.compiler_input.cluster
    near = set(map(ip_address, filter(None, request.query_params.get("near", "").split(","))))
    pods = [pod for pod in cluster.pods.values() if near & set(pod.addresses)]
    namespaces = {name for pod in pods for name in pod.namespaces} if near else None
    return {
        "unmatched": [
            {"policy": unmatched_selector.policy_name, "selector": unmatched_selector.selector}
            for unmatched_selector in find_unmatched_selectors(cluster, namespaces)
        ]
    }


def _get_selecting_policies(controller: PolicyController, request: Request) -> object:
    """Return the policies that select the pod whose IP is `?address=`, by direction and in evaluation order."""
    policies = PolicyIndex(
        ClusterSnapshot() if controller.compiler_input is None else controller.compiler_input.cluster
    )
    pod = policies.endpoint_at(ip_address(request.query_params.get("address", ""))).pod
    return {
        "policies": []
        if pod is None
        else [
            {"policy": name, "direction": direction.value}
            for direction in Direction
            for name in (
                *(policy.name for policy in policies.tier_policies(pod, direction, Tier.ADMIN)),
                *(f"{policy.namespace}/{policy.name}" for policy in policies.selecting_policies(pod, direction)),
                *(policy.name for policy in policies.tier_policies(pod, direction, Tier.BASELINE)),
            )
        ]
    }


def _get_matching_policies(controller: PolicyController, request: Request) -> object:
    """Return the policies that match the JSON object `?labels=`. Empty selectors count only with `?empty=true`."""
    labels = json.loads(request.query_params.get("labels", "{}"))
    if not isinstance(labels, dict) or not all(isinstance(value, str) for value in labels.values()):
        raise ValueError("labels must be a JSON object of strings")
    includes_empty = request.query_params.get("empty") == "true"
    return {"policies": list_policies_matching_labels(controller.policies, labels, includes_empty=includes_empty)}


def _get_closed_ports(controller: PolicyController, request: Request) -> object:
    """Return the `?ports=` of the pod at `?address=` that are closed to unknown clients, or bypass a deny rule."""
    server = _parse_server(controller, request)
    return {"closed": find_closed_ports(*server), "bypassed": list(islice(find_bypassed_denials(*server), 1))}


def _get_denied_named_clients(controller: PolicyController, request: Request) -> object:
    """Return a client that a label names, and that is denied at all `?ports=` of the pod at `?address=`."""
    return {"denied": list(islice(find_denied_named_clients(*_parse_server(controller, request)), 1))}


def _parse_server(controller: PolicyController, request: Request) -> tuple[PolicyIndex, ConnectionEndpoint, Ports]:
    policies = PolicyIndex(
        ClusterSnapshot() if controller.compiler_input is None else controller.compiler_input.cluster
    )
    server = policies.endpoint_at(ip_address(request.query_params.get("address", "")))
    parsed = map(parse_port, request.query_params.get("ports", "").split(","))
    return policies, server, [(protocol, port) for protocol, port in parsed if protocol]


def _trace_loaded_rules(controller: PolicyController, request: Request) -> object:
    """Return the verdict of the loaded rules for a packet, separately for each direction."""
    query = request.query_params
    rules = controller.enforcer.loaded_ruleset
    source = ip_address(query.get("src", ""))
    destination = ip_address(query.get("dst", ""))
    if source.version != destination.version:
        raise ValueError("src and dst must be of the same IP family")
    port = int(query.get("port") or 0)
    if not 0 <= port <= MAX_PORT:
        raise ValueError(f"port must be 0 to {MAX_PORT}")
    protocol = Protocol(query["proto"].upper()) if query.get("proto") else None
    packet = NewConnectionPacket(source, destination, protocol, port, query.get("unknown_client") == "true")
    is_from_host = not packet.is_from_unknown_client and any(
        host.is_local and source in host.addresses for host in controller.endpoint_store.mesh_hosts.hosts
    )
    result: dict[str, object] = {"intact": controller.enforcer.are_tables_intact()}
    result["domain_rules"] = rules is not None and str(source) in rules.pod_ips_with_domain_rules.get(
        source.version, ()
    )
    for direction, end in ((Direction.EGRESS, source), (Direction.INGRESS, destination)):
        if rules is None:
            result[direction.value] = None
            continue
        outcome = FROM_LOCAL_HOST if is_from_host else simulate_packet(rules, packet, direction)
        denial_reasons = [
            rules.denial_reasons[tag].policy_names for tag in outcome.denial_nflog_tags if tag in rules.denial_reasons
        ]
        is_proxied = protocol is Protocol.TCP and controller.http_proxy.has_http_rules(
            end, port, is_ingress=direction is Direction.INGRESS
        )
        result[direction.value] = {
            "here": str(end) in rules.bridge_allowlist_ips[end.version],
            "allowed": outcome.is_allowed,
            "chain": outcome.pod_chain_name,
            "rule": outcome.deciding_rule_comment,
            "refused_by": denial_reasons,
            "http_proxy_error": controller.http_proxy.error if is_proxied else "",
        }
    return result

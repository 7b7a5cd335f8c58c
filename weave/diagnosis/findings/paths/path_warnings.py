"""Select the warnings of a router that can explain lost probes. Plain `weave check` shows all warnings. No I/O."""

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import EndpointKind, TraceEndpoint, egress_ip_of

ANY_PATH = (
    codes.RECONCILE_FAILED,
    codes.ADDRESS_DUPLICATE,
    codes.RANGE_OVERLAPS_ROUTE,
    codes.NETWORK_COVERS_ADDRESS,
    codes.LABELS_UNKNOWN,
    codes.POLICY_NOT_LOADED,
    codes.POLICY_SET_UNKNOWN,
    codes.POLICY_CHANGE_MISSED,
)
BETWEEN_HOSTS = (
    codes.SLEEVE_FAILED,
    codes.DIRECT_ROUTING_FAILED,
    codes.DOCKER_SUBNET_MISMATCH,
    codes.NETWORK_SUBNETS_OVERLAP,
)
TO_SERVICE = (
    codes.SERVICE_FAULT,
    codes.SERVICE_TABLE_FAILED,
    codes.SERVICE_NETNS_UNKNOWN,
    codes.VIA_DISABLED,
    codes.VIA_NAME_STALE,
    codes.VIA_TARGET_UNUSABLE,
)


def select_path_warnings(status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint) -> list[Finding]:
    """Return the warnings about the components that carry the packets from the local `src` to `dst`."""
    uses_egress_rule = dst.kind is EndpointKind.EXTERNAL and egress_ip_of(status, src, dst) is not None
    related = [*ANY_PATH]
    if uses_egress_rule or not (dst.is_local or dst.kind is EndpointKind.EXTERNAL):
        related += BETWEEN_HOSTS
    if uses_egress_rule:
        related += (codes.EGRESS_FAULT, codes.VIP_FAULT)
    if dst.is_service:
        related += TO_SERVICE
    return [warning.qualified(Qualifier.UNCONFIRMED) for warning in status.warnings if warning.has_code(*related)]

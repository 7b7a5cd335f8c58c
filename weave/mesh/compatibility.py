"""What the mesh needs in order to interoperate with weave 3.1, and to refuse all earlier releases. No I/O.

Every 3.x release has protocol version 3, so the version range cannot distinguish them. A release that raises
`PROTOCOL_MIN` to 4 refuses weave 3.1 in the preamble, and deletes this module.

Only weave 3.1 reads the constant capabilities. It disables a feature for each peer that lacks the feature's capability.
"""

from weave.mesh import channels
from weave.mesh.handshake.hello import Hello
from weave.mesh.handshake.reasons import Refusal, RefusalReason
from weave.wire import Plain

_PROTOCOL_OF_WEAVE_3 = 3

LINK_CAPABILITIES: dict[str, Plain] = {"collects": True, "groups": True, "proves": True, "pp": 6786, "pv": True}
"""The constant capabilities of both meshes. With `pv`, weave 3.1 requires the port `pp`, but sends nothing to it."""
CLUSTER_CAPABILITIES: dict[str, Plain] = {
    "checks": True,
    "conntrack": True,
    "conntrack-affinity": True,
    "egress": True,
    "egress-probes": True,
    "flow-days": True,
    "ingress-probes": True,
    "lan-probes": True,
    "services": True,
    "services-dns": True,
    "services-publish": True,
    "services2": True,
    "services3": True,
    "sibling_subnets": True,
}
"""The further constant capabilities of a cluster's own mesh."""


def check_router_version(hello: Hello) -> Refusal | None:
    """Return the refusal of a router before 3.1, which is the first release to name the channel `notify`."""
    if hello.protocol_max > _PROTOCOL_OF_WEAVE_3 or channels.NOTIFY in hello.features:
        return None
    return RefusalReason.VERSION_MISMATCH, f"{hello.nickname} runs weave 3.0 or older; 3.1 or newer is required"

"""The rules that the mesh applies to the router's gossip channels: validation of local entries, and retention.

The channels of features are validated by their `GossipTable`, which has the codec.
"""

from collections.abc import Mapping
from functools import partial

from weave.controllers.containers import endpoints, names
from weave.controllers.links import multicast
from weave.dns.entry import decode_name_entry
from weave.ipam.encoding.entries import decode_entry
from weave.ipam.retention import peers_to_retain
from weave.mesh.peers import Decoder, RetentionRule
from weave.names import PeerName

IPAM_CHANNEL = "ipam"
POLICY_CHANNEL = "policy"
PUBLISHED_PORTS_CHANNEL = "published_ports"
SITE_CHANNELS = ("site_containers", "sites")
RETENTION: Mapping[str, RetentionRule] = {IPAM_CHANNEL: peers_to_retain}


def gossip_decoders_by_channel(local_peer: PeerName) -> Mapping[str, Decoder]:
    """Return, by channel, the decoders with which other peers read the entries of this peer."""
    return {
        endpoints.CHANNEL: partial(endpoints.decode_endpoint, local_peer),
        names.CHANNEL: decode_name_entry,
        multicast.CHANNEL: lambda key, _value: multicast.validate_group_key(key),
        IPAM_CHANNEL: decode_entry,
    }

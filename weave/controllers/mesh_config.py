"""Configure the mesh of a router: its peer record, and the validation and retention of gossip entries.

The channels of features are validated by their `GossipTable`, which has the codec.
"""

import random
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import trio

from weave import __version__
from weave.config.settings import Settings
from weave.controllers.containers.gossip import endpoints
from weave.controllers.links import multicast
from weave.controllers.links.link_modes import CAN_SLEEVE, CAN_VXLAN, CARRIES, ENCRYPTED, ENCRYPTS_FOR_MEMBERS
from weave.controllers.names.name_servers import ANSWERS_NAMES
from weave.controllers.peer_state import LocalPeerState
from weave.dns.records.entry import decode_name_entry
from weave.ipam.encoding.entries import decode_entry
from weave.ipam.retention import peers_to_retain
from weave.mesh import channels
from weave.mesh.core import MeshCore
from weave.mesh.dialing.neighbours import INTER_CLUSTER_FULL_MESH_PEERS
from weave.mesh.inter_cluster import EXPORTS_CHANNEL, REGISTRY_CHANNEL, SHARED_CHANNELS
from weave.mesh.keys.identity import KeyVerifier
from weave.mesh.limits import MAX_ADDRESSES
from weave.mesh.members.network_identity import AddressSpace
from weave.mesh.peers import Decoder, LocalPeer, MeshConfig
from weave.model.names import PeerName
from weave.net.crypt.candidates import features_of
from weave.net.datapath import Datapath
from weave.net.sleeve.io.tap import has_tap

if TYPE_CHECKING:
    from weave.net.crypt.service import SecureLinks


def gossip_decoders_by_channel(local_peer: PeerName) -> Mapping[str, Decoder]:
    """Return, by channel, the decoders with which other peers read the entries of this peer."""
    return {
        channels.ENDPOINTS: partial(endpoints.decode_endpoint, local_peer),
        channels.DNS: decode_name_entry,
        channels.MULTICAST_GROUPS: lambda key, _value: multicast.validate_group_key(key),
        channels.IPAM: decode_entry,
    }


def build_mesh_core(
    settings: Settings,
    state: LocalPeerState,
    uid: int,
    datapath: Datapath,
    secure: SecureLinks | None,
    *,
    address_space: AddressSpace | None = None,
    is_inter_cluster: bool = False,
) -> MeshCore:
    """Create the mesh state machine for the local cluster or, with `is_inter_cluster`, for the inter-cluster mesh."""
    public = state.identity.public
    config = MeshConfig(
        negotiated_channels=channels.ALL_NEGOTIATED,
        retention_by_channel={channels.IPAM: peers_to_retain},
        decoders_by_channel=gossip_decoders_by_channel(public.name),
        discovery=not settings.no_discovery,
        conn_limit=settings.conn_limit,
        default_port=settings.port,
    )
    if is_inter_cluster:
        config = replace(
            config,
            channels=(REGISTRY_CHANNEL, EXPORTS_CHANNEL, *SHARED_CHANNELS),
            negotiated_channels=frozenset(),
            durable_channels=frozenset({REGISTRY_CHANNEL}),
            max_full_mesh_peers=INTER_CLUSTER_FULL_MESH_PEERS,
        )
    addresses = settings.advertise_address or datapath.underlay_addresses()[:MAX_ADDRESSES]
    return MeshCore(
        local_peer=LocalPeer(
            name=public.name,
            identity=public.encode(),
            nickname=settings.nickname,
            uid=uid,
            incarnation=state.incarnation,
            control_port=settings.port,
            addresses=tuple(str(address) for address in addresses),
            version=__version__,
            features={
                ENCRYPTED: bool(settings.passwords),
                **({ENCRYPTS_FOR_MEMBERS: True} if settings.encrypts_for_members else {}),
                CAN_SLEEVE: has_tap(),
                CAN_VXLAN: not settings.no_vxlan,
                CARRIES: datapath.carries,
                ANSWERS_NAMES: not settings.no_dns,
                **({} if secure is None else features_of(secure.claim)),
            },
            trusted_subnets=tuple(str(subnet) for subnet in settings.trusted_subnets),
        ),
        signer=state.identity,
        verifier=KeyVerifier(),
        config=config,
        rng=random.SystemRandom(),
        now=trio.current_time(),
        restored=state.inter_cluster_mesh_tables if is_inter_cluster else state.mesh_tables,
        address_space=address_space,
    )

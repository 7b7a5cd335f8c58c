"""Messages and rows keep their bytes. `encoded_samples.jsonl` has bytes, and the values that a release decodes.

A sample has `current_hex` if today's encoding differs. The last release decodes those bytes to the same value.
"""

import json
from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.unit.diagnosis.hosts import HOST1, RECEIVER
from weave.api.diagnosis.findings import Host
from weave.controllers.containers.gossip import endpoints
from weave.controllers.containers.ips.leases import LEASES
from weave.controllers.containers.records import ATTACHMENTS
from weave.controllers.hosts import directory
from weave.controllers.lww import ChannelCodec
from weave.controllers.names import external_names
from weave.controllers.networks import registry
from weave.controllers.stored_table import StoredTable
from weave.diagnosis.trace import messages as trace
from weave.features.clusters import known_hosts
from weave.features.clusters.assignment import ASSIGNMENT
from weave.features.clusters.exports import gossip as exports
from weave.features.flows import messages as flows
from weave.features.policy.policy_set import storage as policy_storage
from weave.features.policy.policy_set.gossip import CHUNKS
from weave.features.policy.policy_set.hold import storage as lag_storage
from weave.features.revocation.controller import RECORDS
from weave.kube.node.record import membership
from weave.mesh.handshake.hello import Hello
from weave.mesh.members.network_identity import NETWORK_CLAIM
from weave.mesh.routing import topology
from weave.model.names import PeerName
from weave.net.crypt import key_messages
from weave.net.sleeve.control import messages as sleeve
from weave.runtimes.docker.connectivity import records as docker
from weave.runtimes.docker.containers.images import ORIGINS
from weave.runtimes.docker.containers.reattach import SPECS
from weave.runtimes.docker.weave_net.record import TAKEOVERS
from weave.runtimes.secondary import records as secondary
from weave.traffic.services import gossip as services
from weave.traffic.services.publish.gossip import STATUSES
from weave.traffic.sites import gossip as sites
from weave.traffic.vip.gossip import HOST_ENTRY
from weave.wire import Plain, pack, unpack

SAMPLES = [json.loads(line) for line in Path(__file__).with_name("encoded_samples.jsonl").read_text().splitlines()]
Format = tuple[Callable[[bytes], Any], Callable[[Any], bytes]]


def of_table(table: StoredTable[Any, Any]) -> Format:
    return table.decode, table.encode


def of_channel(codec: ChannelCodec[Any, Any], key: object) -> Format:
    return partial(codec.decode, key), codec.encode


def of_rpc(decode: Callable[[Any], Any], encode: Callable[[Any], Plain]) -> Format:
    return lambda body: decode(unpack(body)), lambda value: pack(encode(value))


FORMATS: dict[str, Format] = {
    "site container": of_channel(sites.CONTAINERS, "c0ffee"),
    **{
        f"site setting {kind}": of_channel(sites.SETTINGS, (kind, "n"))
        for kind in ("proxy", "allow", "share", "domain", "upstream", "claim")
    },
    "docker network": of_table(docker.NETWORKS),
    "docker endpoint": of_table(docker.ENDPOINTS),
    "weave net takeover": of_table(TAKEOVERS),
    "lease": of_table(LEASES),
    "attachment": of_table(ATTACHMENTS),
    "attach request": of_table(SPECS),
    "secondary interface": of_table(secondary.RECORDS),
    "label origin": of_table(ORIGINS),
    "host": of_table(directory.HOSTS),
    "cluster host": of_table(known_hosts.HOSTS),
    "network": of_table(registry.NETWORKS),
    "revocation": of_table(RECORDS),
    "policy replica": of_table(policy_storage.REPLICA),
    "local policies": of_table(policy_storage.LOCAL_POLICIES),
    "policy set": of_table(lag_storage.BASELINES),
    "lagging host": of_table(lag_storage.LAGS),
    "policy chunk": of_channel(CHUNKS, 1),
    "service": of_channel(services.DEFINITIONS, "shop"),
    "service backends": of_channel(services.BACKENDS, "shop"),
    "service drain": of_channel(services.DRAINS, ("shop", "c0ffee")),
    "published ports": of_channel(STATUSES, "shop"),
    "export": of_channel(exports.EXPORTS, "shop/web"),
    "clusterset ips": of_channel(exports.CLUSTERSET_IPS, "shop/web"),
    "external name": of_channel(external_names.CODEC, None),
    "vip host": (HOST_ENTRY.unpack, HOST_ENTRY.pack),
    "cluster assignment": (ASSIGNMENT.unpack, ASSIGNMENT.pack),
    "network claim": (NETWORK_CLAIM.unpack, NETWORK_CLAIM.pack),
    "flow query": (flows.QUERY.unpack, flows.QUERY.pack),
    "trace request": (trace.TRACE_REQUEST.unpack, trace.TRACE_REQUEST.pack),
    "listening ports": (trace.LISTENING_PORTS.unpack, trace.LISTENING_PORTS.pack),
    "trace steps": of_rpc(trace.decode_steps, trace.encode_steps),
    "probe results": of_rpc(trace.decode_probe_results, trace.encode_probe_results),
    "host settings": of_rpc(trace.decode_host_settings, trace.encode_host_settings),
    "findings": of_rpc(partial(trace.decode_findings, host=HOST1, status=RECEIVER), trace.encode_findings),
    "flows": of_rpc(
        lambda body: (flows.decode_flows(body, "h1"), flows.decode_http_request_counts(body, "h1")),
        lambda reply: flows.encode_flows(reply[0][0], reply[0][2], reply[1]),
    ),
    "sleeve control": (sleeve.decode, lambda message: sleeve.encode_with_length(message)[sleeve.PREFIX_BYTES :]),
    "key parameters": (key_messages.unpack_parameters, key_messages.pack_parameters),
    "hello": (Hello.decode, Hello.encode),
    "peer record": (topology.decode_peer, topology.encode_peer),
    "endpoint": (
        partial(endpoints.decode_endpoint, PeerName("02:00:00:00:00:09"), bytes.fromhex("020000000001")),
        lambda endpoint: endpoints.encode_endpoint(endpoint)[1],
    ),
    "cluster record": (
        lambda row: membership.decode_record(row.decode()),
        lambda record: membership.encode_record(record).encode(),
    ),
}


def describe(value: object) -> Any:
    """Return a value in the notation of the samples."""
    if isinstance(value, Host):
        return repr(value.nickname)
    if is_dataclass(value):
        return {field.name: describe(getattr(value, field.name)) for field in fields(value)}
    if isinstance(value, Mapping):
        return {str(key): describe(element) for key, element in value.items()}
    if isinstance(value, set | frozenset):
        return sorted(map(describe, value), key=str)
    if isinstance(value, list | tuple):
        return [*map(describe, value)]
    return value.hex() if isinstance(value, bytes) else repr(value)


def without_new_fields(described: Any, released: Any) -> Any:
    """Drop the fields that a dataclass has gained since the release."""
    if isinstance(described, dict) and isinstance(released, dict):
        return {name: without_new_fields(described[name], value) for name, value in released.items()}
    if isinstance(described, list) and isinstance(released, list):
        return [without_new_fields(*pair) for pair in zip(described, released, strict=True)]
    return described


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda sample: sample["format"])
def test_released_bytes_decode_to_the_same_value_and_encode_to_the_same_bytes(sample: dict[str, Any]) -> None:
    decode, encode = FORMATS[sample["format"]]
    value = decode(bytes.fromhex(sample["hex"]))
    assert without_new_fields(describe(value), sample["value"]) == sample["value"]
    assert encode(value).hex() == sample.get("current_hex", sample["hex"])


def test_every_format_has_a_sample() -> None:
    assert {sample["format"] for sample in SAMPLES} == FORMATS.keys()

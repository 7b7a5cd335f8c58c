"""API operations that attach and detach containers, directly or through CNI, and that implement `weave expose`."""

import re
from collections.abc import Iterable, Sequence
from pathlib import Path

import trio

from weave.api.address_request import DEFAULT_REQUEST, parse_address_requests
from weave.api.control import (
    DEFAULT_INTERFACE,
    AttachSpec,
    ContainerAttachment,
    DetachSpec,
    SecondaryInterfaceAttachment,
)
from weave.api.diagnosis.ignored_labels import close_misspelt_policy_labels
from weave.api.errors import NotFound
from weave.api.report import EndpointReport
from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, ArgumentSpec, ArgumentType, OperationTable
from weave.api.server.replies import DONE, ApiReply
from weave.controllers.report_rows import EndpointHistory
from weave.errors import LocalError
from weave.model.addresses import IPInterface
from weave.model.containers.bridge_services import bridge_services_to_json
from weave.model.containers.foreign_interfaces import foreign_interface_to_json
from weave.model.containers.labels import split_labels
from weave.model.containers.policy_labels import encode_policy_labels
from weave.model.containers.withheld_labels import check_container_labels
from weave.net.naming import host_veth_name
from weave.router.control import RouterControl

MIN_MTU = 576
MAX_MTU = 65535
MAX_PID = 1 << 22
WATCH_S = 25.0
"""How long a request for endpoints waits for a change before it returns the current endpoints."""
MAX_GENERATION = (1 << 53) - 1
"""The largest integer that every JSON parser represents exactly."""
_INTERFACE = re.compile(r"[^\s/:]{1,15}")
"""The kernel's rule for interface names, without the exceptions `.` and `..`."""
_MAC = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")
_REQUESTS = ArgumentSpec(
    "addresses",
    ArgumentType.TEXTS,
    "10.32.0.5/12 or ip:… for one address, net:10.32.2.0/24 for any of a "
    "subnet, net:default for any of the default subnet.",
    ("net:default",),
)
_ADDRESSES_ANSWER = "the addresses, as text without prefix lengths"
_NETNS_FIELDS = (
    ArgumentSpec("netns", ArgumentType.TEXT, "Path of the container's network namespace.", "/run/netns/blue"),
    ArgumentSpec(
        "pid",
        ArgumentType.NUMBER,
        "A process in that namespace, instead of its path.",
        4711,
        minimum=1,
        maximum=MAX_PID,
    ),
)
_ATTACH_FIELDS = (
    *_NETNS_FIELDS,
    ArgumentSpec("interface", ArgumentType.TEXT, f"Name inside the container; {DEFAULT_INTERFACE} by default.", "eth0"),
    _REQUESTS,
    ArgumentSpec("fqdns", ArgumentType.TEXTS, "Names to register with its addresses.", ("c1.weave.local.",)),
    ArgumentSpec("own_fqdn", ArgumentType.TEXT, "The default DNS name, used if `fqdns` is empty.", "c1.weave.local."),
    ArgumentSpec("mac", ArgumentType.TEXT, "Its MAC address; derived by default.", "02:42:ac:11:00:02"),
    ArgumentSpec(
        "mtu", ArgumentType.NUMBER, "Its MTU; the bridge MTU by default.", 1400, minimum=MIN_MTU, maximum=MAX_MTU
    ),
    ArgumentSpec("default_route", ArgumentType.FLAG, "Make the bridge its default gateway.", example=False),
    ArgumentSpec("multicast_route", ArgumentType.FLAG, "Send its multicast over this network (default).", example=True),
    ArgumentSpec("labels", ArgumentType.TEXTS, "Labels for selectors, each as key=value.", ("app=web",)),
)
_api = OperationTable[RouterControl]("containers")


def _attachment_to_json(attachment: ContainerAttachment) -> dict[str, object]:
    return {
        "container": attachment.container,
        "interface": attachment.interface,
        "mac": attachment.mac,
        "mtu": attachment.mtu,
        "addresses": [str(address) for address in attachment.addresses],
        "netns": None if attachment.netns is None else str(attachment.netns),
        "gateway": None if attachment.gateway is None else str(attachment.gateway),
        "fqdns": list(attachment.fqdns),
        "labels": dict(attachment.labels),
        "runtime_network": attachment.network,
    }


@_api.route("GET", "/attachments", "List the attached containers", "a list of attachments")
async def _list_all_attachments(control: RouterControl, _call: ApiCall) -> ApiReply:
    attachments = control.components.core.containers.attachments()
    return ApiReply(json_value=[_attachment_to_json(attachment) for attachment in attachments])


@_api.route("GET", "/attachment/{container}", "List the attachments of one container", "a list of attachments")
async def _list_container_attachments(control: RouterControl, call: ApiCall) -> ApiReply:
    container = call.path_parameters["container"]
    attachments = [
        _attachment_to_json(attachment)
        for attachment in control.components.core.containers.attachments()
        if attachment.container == container
    ]
    if not attachments:
        raise NotFound(f"{container} is not attached on this host; `weave ps` lists the attached containers")
    return ApiReply(json_value=attachments)


@_api.route(
    "PUT",
    "/attachment/{container}",
    "Attach a container",
    "the attachment, with the requested addresses",
    *_ATTACH_FIELDS,
    may_wait_for_peers=True,
)
async def _attach(control: RouterControl, call: ApiCall) -> ApiReply:
    attachment = await control.attach(
        AttachSpec(
            container=call.path_parameters["container"],
            netns=_parse_netns(call.text_argument("netns"), call.int_argument("pid")),
            interface=_parse_interface_name(call.text_argument("interface")),
            address_requests=parse_address_requests(call.list_argument("addresses")) or (DEFAULT_REQUEST,),
            fqdns=call.list_argument("fqdns"),
            default_fqdn=call.text_argument("own_fqdn"),
            mac=_parse_mac(call.text_argument("mac")),
            mtu=call.int_argument("mtu"),
            default_route=call.bool_argument("default_route"),
            multicast_route=call.bool_argument("multicast_route", default=True),
            labels=_parse_labels(call.list_argument("labels")),
        )
    )
    return ApiReply(json_value=_attachment_to_json(attachment))


def _parse_labels(texts: Iterable[str]) -> dict[str, str]:
    return check_container_labels(encode_policy_labels(close_misspelt_policy_labels(split_labels(texts))))


def _parse_netns(path: str | None, pid: int | None) -> Path:
    if (path is None) == (pid is None):
        raise LocalError("give either 'netns', the path of the container's network namespace, or 'pid'")
    if path is None:
        return Path(f"/proc/{pid}/ns/net")
    if not path.startswith("/"):
        raise LocalError(f"'netns' must be an absolute path, not {path!r}")
    return Path(path)


def _parse_interface_name(name: str | None) -> str:
    if name is None:
        return DEFAULT_INTERFACE
    if not _INTERFACE.fullmatch(name) or not name.isascii() or name in (".", ".."):
        raise LocalError(f"{name!r} is not a valid interface name: use 1 to 15 characters, no whitespace, '/' or ':'")
    return name


def _parse_mac(text: str | None) -> str | None:
    if text is None:
        return None
    mac = text.lower()
    if not _MAC.fullmatch(mac) or int(mac[:2], 16) & 1:
        raise LocalError(f"{text!r} is not a unicast MAC address; write it like 02:42:ac:11:00:02")
    return mac


@_api.route(
    "DELETE",
    "/attachment/{container}",
    "Detach a container or remove its addresses",
    _ADDRESSES_ANSWER,
    ArgumentSpec("interface", ArgumentType.TEXT, "One of its interfaces; all by default.", "eth0"),
    _REQUESTS,
    timeout_s=WAIT_DEADLINE_S,
)
async def _detach(control: RouterControl, call: ApiCall) -> ApiReply:
    interface = call.text_argument("interface")
    removed = await control.detach(
        DetachSpec(
            container=call.path_parameters["container"],
            interface=None if interface is None else _parse_interface_name(interface),
            address_requests=parse_address_requests(call.list_argument("addresses")),
        )
    )
    return _addresses_reply(removed)


def _addresses_reply(addresses: Sequence[IPInterface]) -> ApiReply:
    return ApiReply(" ".join(str(address.ip) for address in addresses), {"addresses": [str(a) for a in addresses]})


@_api.route("GET", "/extras", "List the secondary interfaces of this host's containers", "a list of interfaces")
async def _list_secondary_interfaces(control: RouterControl, _call: ApiCall) -> ApiReply:
    attachments = control.components.secondary_interfaces.attachments()
    return ApiReply(json_value=[_secondary_attachment_to_json(attachment) for attachment in attachments])


def _secondary_attachment_to_json(attachment: SecondaryInterfaceAttachment) -> dict[str, object]:
    return {
        "container": attachment.container,
        "interface": attachment.interface,
        "network": attachment.network,
        "mac": attachment.mac,
        "addresses": list(attachment.addresses),
        "pod": attachment.pod,
    }


@_api.route(
    "PUT",
    "/extra/{container}",
    "Add a secondary interface to a container",
    "the interface",
    *_NETNS_FIELDS,
    takes_raw_body=True,
    may_wait_for_peers=True,
)
async def _attach_secondary_interface(control: RouterControl, call: ApiCall) -> ApiReply:
    netns = _parse_netns(call.text_argument("netns"), call.int_argument("pid"))
    container = call.path_parameters["container"]
    attachment = await control.components.secondary_interfaces.attach(container, netns, call.body)
    return ApiReply(json_value=_secondary_attachment_to_json(attachment))


@_api.route(
    "PUT",
    "/endpoints/selector-keys",
    "Publish the labels that policies select on",
    "the keys",
    ArgumentSpec("keys", ArgumentType.TEXTS, "The label keys.", ("traefik.http.routers.admin.entrypoints",)),
)
async def _set_selector_keys(control: RouterControl, call: ApiCall) -> ApiReply:
    control.set_policy_selector_keys(call.list_argument("keys"))
    return ApiReply(json_value={"keys": list(call.list_argument("keys"))})


@_api.route(
    "GET",
    "/endpoints",
    "Watch the endpoints of the network",
    f"`generation`, `endpoints` and `hosts`; unchanged after {WATCH_S:g} s without a change",
    ArgumentSpec(
        "after", ArgumentType.NUMBER, "Wait until the generation differs from this value.", 1, maximum=MAX_GENERATION
    ),
    ArgumentSpec(
        "joined_after",
        ArgumentType.NUMBER,
        "Also stop waiting when `joined_generation` differs from "
        "this value, and then list the endpoints of other clusters.",
        1,
        maximum=MAX_GENERATION,
    ),
    ArgumentSpec(
        "since",
        ArgumentType.NUMBER,
        "The `revision` of an earlier response. If the router still knows it, `changed_endpoints` and `removed_macs` "
        "replace `endpoints`.",
        1,
        maximum=MAX_GENERATION,
    ),
    may_wait_for_peers=True,
)
async def _list_endpoints(control: RouterControl, call: ApiCall) -> ApiReply:
    after = call.int_argument("after")
    joined_after = call.int_argument("joined_after")
    snapshot = None
    with trio.move_on_after(WATCH_S) as waiting:
        async with trio.open_nursery() as nursery:
            if joined_after is not None:
                nursery.start_soon(_cancel_on_joined_cluster_change, control, joined_after, waiting)
            snapshot = await _read_endpoints(control, after)
            waiting.cancel()
    generation, endpoints, selector_keys = snapshot or await _read_endpoints(control, None)
    hosts, is_complete = control.host_addresses()
    is_synced = control.are_endpoints_synced()
    local_networks = control.local_networks()
    return ApiReply(
        json_value={
            **await _joined_cluster_json_fields(control, after, joined_after),
            "generation": generation,
            **_endpoint_json_fields(control.endpoint_history, endpoints, call.int_argument("since")),
            "hosts": [
                {
                    "peer": host.peer,
                    "nickname": host.nickname,
                    "local": host.is_local,
                    "addresses": list(host.addresses),
                }
                for host in hosts
            ],
            "selector_keys": None if selector_keys is None else list(selector_keys),
            "hosts_complete": is_complete,
            "endpoints_complete": is_synced,
            "foreign_interfaces": list(map(foreign_interface_to_json, control.foreign_interfaces())),
            "bridge_services": bridge_services_to_json(control.bridge_services()),
            "resolvers": list(map(str, control.host_resolvers())),
            "local_networks": None if local_networks is None else list(map(str, local_networks)),
        }
    )


async def _read_endpoints(
    control: RouterControl, after: int | None
) -> tuple[int, Sequence[EndpointReport], Sequence[str] | None]:
    """Return the generation and the endpoints, with the selector keys of the same moment."""
    generation, endpoints = await control.endpoints(after)
    return generation, endpoints, control.policy_selector_keys()


async def _cancel_on_joined_cluster_change(
    control: RouterControl, joined_after: int, waiting: trio.CancelScope
) -> None:
    await control.wait_for_joined_cluster_endpoints(joined_after)
    waiting.cancel()


async def _joined_cluster_json_fields(
    control: RouterControl, after: int | None, joined_after: int | None
) -> dict[str, object]:
    """Return the fields about joined clusters in the response to `GET /endpoints`.

    In a long poll (`after` is set), the endpoints of other clusters are included only if the client's copy is outdated:
    `joined_after` is given, and differs from the current generation number of those endpoints.
    """
    cluster = control.local_cluster()
    if cluster is None:
        return {}
    generation = await control.wait_for_joined_cluster_endpoints(None)
    value: dict[str, object] = {"cluster": cluster, "joined_generation": generation}
    if after is None or joined_after not in (None, generation):
        value["joined_endpoints"] = control.joined_cluster_endpoints()
    return value


def _endpoint_json_fields(
    history: EndpointHistory, endpoints: Sequence[EndpointReport], since: int | None
) -> dict[str, object]:
    """Return the changes after the revision `since`; all endpoints if that revision is unknown."""
    history.record(endpoints)
    changes = history.changes_since(since)
    if changes is None:
        return {"revision": history.revision, "endpoints": list(map(_endpoint_to_json, endpoints))}
    return {
        "revision": history.revision,
        "changed_endpoints": list(map(_endpoint_to_json, changes.new_or_changed)),
        "removed_macs": changes.removed_macs,
    }


def _endpoint_to_json(endpoint: EndpointReport) -> dict[str, object]:
    port = {"bridge_port": host_veth_name(endpoint["ContainerID"], endpoint["Interface"])} if endpoint["Local"] else {}
    return {
        "mac": endpoint["MAC"],
        "addresses": endpoint["Addresses"],
        "container": endpoint["ContainerID"],
        "interface": endpoint["Interface"],
        "peer": endpoint["Peer"],
        "nickname": endpoint["NickName"],
        "local": endpoint["Local"],
        "labels": endpoint["Labels"],
        **port,
    }


@_api.route(
    "POST",
    "/expose",
    "Expose the host on the network",
    _ADDRESSES_ANSWER,
    _REQUESTS,
    ArgumentSpec("fqdn", ArgumentType.TEXT, "Name to register with them.", "h1.weave.local."),
    ArgumentSpec(
        "masquerade",
        ArgumentType.FLAG,
        "Let containers reach other networks through the host's address (default).",
        example=True,
    ),
    may_wait_for_peers=True,
)
async def _expose_host(control: RouterControl, call: ApiCall) -> ApiReply:
    requests = parse_address_requests(call.list_argument("addresses")) or (DEFAULT_REQUEST,)
    masquerade = call.bool_argument("masquerade", default=True)
    exposed = await control.components.core.exposure.expose(requests, call.text_argument("fqdn"), masquerade=masquerade)
    return _addresses_reply(exposed)


@_api.route(
    "POST",
    "/expose/{address}/{length}",
    "Expose the host with one address",
    "nothing",
    ArgumentSpec("skipNAT", ArgumentType.FLAG, "Do not masquerade.", example=False),
    may_wait_for_peers=True,
)
async def _expose_address(control: RouterControl, call: ApiCall) -> ApiReply:
    requests = parse_address_requests([str(call.cidr_from_url_path())])
    await control.components.core.exposure.expose(requests, None, masquerade=not call.bool_argument("skipNAT"))
    return DONE


@_api.route(
    "DELETE",
    "/expose",
    "Remove the given host addresses, or all",
    _ADDRESSES_ANSWER,
    _REQUESTS,
    timeout_s=WAIT_DEADLINE_S,
)
async def _unexpose_host(control: RouterControl, call: ApiCall) -> ApiReply:
    requests = parse_address_requests(call.list_argument("addresses"))
    return _addresses_reply(await control.components.core.exposure.unexpose(requests))


@_api.route(
    "POST",
    "/pods",
    "Sync the secondary networks that the pods of this node select",
    "whether every pod of the node is known",
    takes_raw_body=True,
)
async def _update_pod_networks(control: RouterControl, call: ApiCall) -> ApiReply:
    return ApiReply(json_value={"complete": await control.components.pod_interfaces.apply_agent_update(call.body)})


@_api.route(
    "POST",
    "/cni/{plugin}",
    "Handle a CNI request",
    "the exit status, a line feed, and what the plugin prints",
    may_wait_for_peers=True,
    takes_raw_body=True,
)
async def _handle_cni_request(control: RouterControl, call: ApiCall) -> ApiReply:
    status, stdout = await control.components.cni.handle_request(call.path_parameters["plugin"], call.body)
    return ApiReply(f"{status}\n{stdout}")


api_operations = _api.bind

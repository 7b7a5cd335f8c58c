"""The API operations on sites. A workload is an argument and not part of the path, because it has a slash."""

from collections.abc import Awaitable, Callable

from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, ArgumentSpec, ArgumentType, Operation, OperationTable
from weave.api.server.replies import DONE, ApiReply
from weave.api.traffic.sites import ProxyType, SitesReport
from weave.traffic.sites.controller import SiteController
from weave.traffic.sites.gossip import SettingKind

Start = Callable[[], Awaitable[SiteController]]
Report = Callable[[], Awaitable[SitesReport]]

_WORKLOAD = ArgumentSpec("name", ArgumentType.TEXT, "PROJECT/SERVICE, or a container.", "edge/traefik", required=True)
_TYPE = ArgumentSpec("type", ArgumentType.TEXT, "traefik (default), caddy or caddy-http.", "traefik")
_DOMAIN = ArgumentSpec("name", ArgumentType.TEXT, "The domain.", "home.example.com", required=True)
_LAN = ArgumentSpec("lan", ArgumentType.TEXTS, "The subnets that may query the domain.", ("192.168.1.0/24",))
_UPSTREAM = ArgumentSpec("upstream", ArgumentType.TEXTS, "The resolvers for its public records.", ("192.0.2.53",))
_CONTAINER = ArgumentSpec("name", ArgumentType.TEXT, "A container's name or ID.", "photos-web-1", required=True)
_UNDO = ArgumentSpec("undo", ArgumentType.FLAG, "Send requests to the container again.", example=True)
_PROJECT = ArgumentSpec("name", ArgumentType.TEXT, "The project.", "photos", required=True)
_HOST_NAME = ArgumentSpec("name", ArgumentType.TEXT, "The host name.", "app.example.com", required=True)
_PROJECTS = ArgumentSpec("projects", ArgumentType.TEXTS, "The projects.", ("app", "login"), required=True)
_status_api = OperationTable[Report]("sites", timeout_s=WAIT_DEADLINE_S)
_api = OperationTable[Start]("sites", timeout_s=WAIT_DEADLINE_S)


def _name(call: ApiCall) -> str:
    return call.text_argument("name") or ""


@_status_api.route("GET", "/sites", "List the sites", "the sites and settings")
async def _list_sites(report: Report, _call: ApiCall) -> ApiReply:
    return ApiReply(json_value=await report())


@_api.route("PUT", "/sites/proxy", "Add a proxy", "the proxy", _WORKLOAD, _TYPE)
async def _add_proxy(start: Start, call: ApiCall) -> ApiReply:
    proxy_type = call.text_argument("type") or ProxyType.TRAEFIK.value
    controller = await start()
    return ApiReply(json_value=await controller.add_proxy(_name(call), proxy_type))


@_api.route("DELETE", "/sites/proxy", "Remove a proxy", "nothing", _WORKLOAD)
async def _remove_proxy(start: Start, call: ApiCall) -> ApiReply:
    controller = await start()
    await controller.remove(SettingKind.PROXY, _name(call))
    return DONE


@_api.route("PUT", "/sites/allow", "Allow privileged labels", "nothing", _WORKLOAD)
async def _allow(start: Start, call: ApiCall) -> ApiReply:
    controller = await start()
    await controller.put(SettingKind.ALLOW, _name(call))
    return DONE


@_api.route("DELETE", "/sites/allow", "Withdraw a permission", "nothing", _WORKLOAD)
async def _disallow(start: Start, call: ApiCall) -> ApiReply:
    controller = await start()
    await controller.remove(SettingKind.ALLOW, _name(call))
    return DONE


@_api.route("PUT", "/sites/domain", "Add a domain", "nothing", _DOMAIN, _LAN, _UPSTREAM)
async def _add_domain(start: Start, call: ApiCall) -> ApiReply:
    controller = await start()
    await controller.add_domain(_name(call), call.list_argument("lan"), call.list_argument("upstream"))
    return DONE


@_api.route("DELETE", "/sites/domain", "Remove a domain", "nothing", _DOMAIN)
async def _remove_domain(start: Start, call: ApiCall) -> ApiReply:
    controller = await start()
    await controller.remove_domain(_name(call))
    return DONE


@_api.route("PUT", "/sites/share", "Share a name", "nothing", _HOST_NAME, _PROJECTS)
async def _share(start: Start, call: ApiCall) -> ApiReply:
    controller = await start()
    await controller.share(_name(call), call.list_argument("projects"))
    return DONE


@_api.route("DELETE", "/sites/share", "Stop sharing a name", "nothing", _HOST_NAME)
async def _unshare(start: Start, call: ApiCall) -> ApiReply:
    controller = await start()
    await controller.remove(SettingKind.SHARE, _name(call))
    return DONE


@_api.route("POST", "/sites/drain", "Drain a container", "its ID", _CONTAINER, _UNDO)
async def _drain(start: Start, call: ApiCall) -> ApiReply:
    controller = await start()
    container_id = await controller.set_drained(_name(call), is_drained=not call.bool_argument("undo"))
    return ApiReply(json_value={"ContainerID": container_id})


@_api.route("POST", "/sites/release", "Release names", "the names", _PROJECT)
async def _release(start: Start, call: ApiCall) -> ApiReply:
    controller = await start()
    return ApiReply(json_value=await controller.release(_name(call)))


def api_operations(start: Start, report: Report) -> tuple[Operation, ...]:
    """Return the API operations of this feature. `start` loads it; `report` does so only if it has a setting."""
    return (*_status_api.bind(report), *_api.bind(start))

"""The API operations on sites. A workload is an argument and not part of the path, because it has a slash."""

from collections.abc import Awaitable, Callable
from functools import partial

from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, ArgumentSpec, ArgumentType, Operation
from weave.api.server.replies import DONE, ApiReply
from weave.api.sites import NO_SITES, ProxyType
from weave.features.traffic.sites.controller import SiteController
from weave.features.traffic.sites.gossip import SettingKind

Start = Callable[[], Awaitable[SiteController]]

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


def _name(call: ApiCall) -> str:
    return call.text_argument("name") or ""


async def _list_sites(start: Start, is_used: Callable[[], bool], _call: ApiCall) -> ApiReply:
    return ApiReply(json_value=(await start()).report() if is_used() else NO_SITES)


async def _add_proxy(start: Start, call: ApiCall) -> ApiReply:
    proxy_type = call.text_argument("type") or ProxyType.TRAEFIK.value
    return ApiReply(json_value=await (await start()).add_proxy(_name(call), proxy_type))


async def _allow(start: Start, call: ApiCall) -> ApiReply:
    await (await start()).put(SettingKind.ALLOW, _name(call))
    return DONE


async def _share(start: Start, call: ApiCall) -> ApiReply:
    await (await start()).share(_name(call), call.list_argument("projects"))
    return DONE


async def _add_domain(start: Start, call: ApiCall) -> ApiReply:
    await (await start()).add_domain(_name(call), call.list_argument("lan"), call.list_argument("upstream"))
    return DONE


async def _remove_domain(start: Start, call: ApiCall) -> ApiReply:
    await (await start()).remove_domain(_name(call))
    return DONE


async def _remove(kind: SettingKind, start: Start, call: ApiCall) -> ApiReply:
    await (await start()).remove(kind, _name(call))
    return DONE


async def _drain(start: Start, call: ApiCall) -> ApiReply:
    container_id = await (await start()).set_drained(_name(call), is_drained=not call.bool_argument("undo"))
    return ApiReply(json_value={"ContainerID": container_id})


async def _release(start: Start, call: ApiCall) -> ApiReply:
    return ApiReply(json_value=await (await start()).release(_name(call)))


def api_operations(start: Start, is_used: Callable[[], bool]) -> tuple[Operation, ...]:
    """Return the API operations of this feature. `start` loads it, and `is_used` says whether it has a setting."""
    operation = partial(Operation, openapi_tag="sites", timeout_s=WAIT_DEADLINE_S)
    add_domain, remove_domain = partial(_add_domain, start), partial(_remove_domain, start)
    remove_proxy, disallow = (partial(_remove, kind, start) for kind in (SettingKind.PROXY, SettingKind.ALLOW))
    unshare = partial(_remove, SettingKind.SHARE, start)
    return (
        operation("GET", "/sites", "List the sites", partial(_list_sites, start, is_used), "the sites and settings"),
        operation("PUT", "/sites/proxy", "Add a proxy", partial(_add_proxy, start), "the proxy", (_WORKLOAD, _TYPE)),
        operation("DELETE", "/sites/proxy", "Remove a proxy", remove_proxy, "nothing", (_WORKLOAD,)),
        operation("PUT", "/sites/allow", "Allow privileged labels", partial(_allow, start), "nothing", (_WORKLOAD,)),
        operation("DELETE", "/sites/allow", "Withdraw a permission", disallow, "nothing", (_WORKLOAD,)),
        operation("PUT", "/sites/domain", "Add a domain", add_domain, "nothing", (_DOMAIN, _LAN, _UPSTREAM)),
        operation("DELETE", "/sites/domain", "Remove a domain", remove_domain, "nothing", (_DOMAIN,)),
        operation("PUT", "/sites/share", "Share a name", partial(_share, start), "nothing", (_HOST_NAME, _PROJECTS)),
        operation("DELETE", "/sites/share", "Stop sharing a name", unshare, "nothing", (_HOST_NAME,)),
        operation("POST", "/sites/drain", "Drain a container", partial(_drain, start), "its ID", (_CONTAINER, _UNDO)),
        operation("POST", "/sites/release", "Release names", partial(_release, start), "the names", (_PROJECT,)),
    )

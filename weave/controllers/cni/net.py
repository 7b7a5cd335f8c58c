"""The plugin `weave-net`: connect a container to this host's bridge and return its interface and addresses.

Addresses come from weave's allocator, or from the IPAM plugin that the configuration names. An attachment is identified
by container and interface, so that a container can have several; the network's name is stored with it for GC.
"""

import logging
import os
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from weave.api.address_request import AddressRequest, StaticIpRequest
from weave.api.control import AttachSpec, ContainerAttachment, DetachSpec
from weave.api.diagnosis.ignored_labels import close_misspelt_policy_labels
from weave.cni import plan
from weave.cni.errors import CniError, ErrorCode
from weave.cni.netconf import RateLimitConf
from weave.cni.plan import RouterCniSettings
from weave.cni.reading import invalid_config_error
from weave.cni.request import CniCall, CniCommand
from weave.cni.result import NO_DNS, CniResult, DnsSettings, ResultAddress, ResultInterface, ResultRoute
from weave.controllers.cni.comparison import describe_interface_drift
from weave.controllers.cni.delegation import run_delegated_plugin
from weave.controllers.cni.readiness import CniAddPreconditions
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.containers.ips.exposure import HostExposure
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.records import ipam_owner_id
from weave.controllers.containers.rollback import rollback_on_error
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.dns.labels import qualify_name
from weave.errors import LocalError, WeaveError
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.model.containers.labels import Labels
from weave.model.containers.policy_labels import encode_policy_labels, override_labels
from weave.net.containers.shaping import BandwidthLimit
from weave.net.datapath import Datapath

log = logging.getLogger("weave.cni")

BITS = 8


class WeaveNetPlugin:
    """Handles the CNI requests for `weave-net`."""

    def __init__(
        self,
        *,
        host: RouterCniSettings,
        datapath: Datapath,
        address_manager: AddressManager,
        exposure: HostExposure,
        containers: AttachmentManager,
        readiness: CniAddPreconditions,
        mount_namespace: Path | None = None,
        runtime_inventory: RuntimeInventory | None = None,
    ) -> None:
        """Delegated IPAM plugins run in `mount_namespace`, if it is set."""
        self._run_delegated_plugin = partial(run_delegated_plugin, mount_namespace=mount_namespace)
        self._runtime_inventory = runtime_inventory or RuntimeInventory()
        self._settings = host
        self._datapath = datapath
        self._address_manager = address_manager
        self._host_exposure = exposure
        self._attachment_manager = containers
        self._cni_add_preconditions = readiness

    async def add(self, call: CniCall) -> CniResult:
        """Attach the container. On failure, roll back all completed steps, including the delegated IPAM allocation."""
        conf = call.conf
        plan.check_bridge_name(conf, self._settings)
        _require_netns_exists(call)
        self._cni_add_preconditions.require_policy_enforced(ErrorCode.TRY_AGAIN)
        await self._attachment_manager.refuse_if_attached(call.container, call.interface)
        async with rollback_on_error() as undo:
            delegated = await self._run_delegated_ipam(call, undo)
            requests = (
                plan.build_address_requests(call, self._settings)
                if delegated is None
                else _result_to_address_requests(delegated)
            )
            gateways = await self._choose_gateways(call, requests, delegated)
            routes = plan.off_link_routes(
                plan.container_routes(conf, gateways, conf.previous_result)
                if delegated is None
                else plan.fill_default_next_hops(delegated.routes, gateways),
                requests,
            )
            spec = self._build_attach_spec(call, requests, routes, await self._collect_labels(call))
            attachment = await self._attachment_manager.attach(spec)
            undo.push_async_callback(self._attachment_manager.detach, DetachSpec(call.container, call.interface))
            await self._limit_bandwidth(call)
        result = self._build_result(call, attachment, gateways, routes, NO_DNS if delegated is None else delegated.dns)
        return result if conf.previous_result is None else conf.previous_result.merged_with(result)

    async def delete(self, call: CniCall) -> None:
        """Detach the container and release its addresses through the IPAM plugin. Run both steps even if one fails."""
        failures: list[WeaveError] = []
        try:
            await self._attachment_manager.detach(DetachSpec(call.container, call.interface))
        except WeaveError as exc:
            failures.append(exc)
        if not call.conf.ipam.is_weave_ipam:
            try:
                await self._run_delegated_plugin(call, CniCommand.DEL, call.conf.ipam.type)
            except WeaveError as exc:
                failures.append(exc)
        if failures:
            raise failures[0]

    async def check(self, call: CniCall) -> None:
        """Handle CNI CHECK: compare the container's interface with the result of ADD."""
        if call.conf.previous_result is None:
            raise invalid_config_error("prevResult is missing: CHECK requires the result of ADD")
        _require_netns_exists(call)
        actual = await self._datapath.inspect(call.container, call.interface, Path(call.netns))
        mismatches = describe_interface_drift(call, call.conf.previous_result, actual, segment_mtu=self._datapath.mtu)
        if not mismatches and not self._has_attachment_record(call):
            mismatches = [f"the router has no record of {call.interface} of container {call.container}"]
        if mismatches:
            raise CniError(ErrorCode.DIFFERENT, "; ".join(mismatches))
        if not call.conf.ipam.is_weave_ipam:
            await self._run_delegated_plugin(call, CniCommand.CHECK, call.conf.ipam.type)

    async def garbage_collect(self, call: CniCall) -> None:
        """Handle CNI GC: detach this network's stale attachments."""
        valid = require_attachments_to_keep(call)
        failures = []
        for attachment in self._attachment_manager.attachments():
            key = (attachment.container, attachment.interface)
            if attachment.network == call.conf.name and key not in valid:
                try:
                    await self._attachment_manager.detach(DetachSpec(*key))
                except WeaveError as exc:
                    failures.append(f"{key[0]} {key[1]}: {exc}")
        if not call.conf.ipam.is_weave_ipam:
            try:
                await self._run_delegated_plugin(call, CniCommand.GC, call.conf.ipam.type)
            except WeaveError as exc:
                failures.append(str(exc))
        raise_gc_failures(failures)

    async def status(self, call: CniCall) -> None:
        """Handle CNI STATUS: raise `CniError` if the plugin is not ready for ADD."""
        plan.check_bridge_name(call.conf, self._settings)
        self._cni_add_preconditions.require_policy_enforced(ErrorCode.UNAVAILABLE)
        await self._cni_add_preconditions.require_ready(allocates=call.conf.ipam.is_weave_ipam)
        if not call.conf.ipam.is_weave_ipam:
            await self._run_delegated_plugin(call, CniCommand.STATUS, call.conf.ipam.type)

    # -- steps of ADD -----------------------------------------------------------------------------------------------

    async def _run_delegated_ipam(self, call: CniCall, undo: AsyncExitStack) -> CniResult | None:
        """Run the delegated IPAM plugin and return its result; None if no such plugin is configured."""
        if call.conf.ipam.is_weave_ipam:
            return None
        if call.conf.is_gateway:
            raise invalid_config_error(
                "isGateway cannot be used with a third-party IPAM plugin: bridge addresses must be "
                "unique across hosts; remove isGateway"
            )
        # Registered first: by the rules of delegation, DEL must follow a failed ADD too.
        undo.push_async_callback(self._run_delegated_plugin, call, CniCommand.DEL, call.conf.ipam.type)
        delegated = await self._run_delegated_plugin(call, CniCommand.ADD, call.conf.ipam.type)
        if not delegated.addresses:
            raise CniError(ErrorCode.DELEGATE, f"the IPAM plugin {call.conf.ipam.type} returned no address")
        return delegated

    async def _choose_gateways(
        self, call: CniCall, requests: Sequence[AddressRequest], delegated: CniResult | None
    ) -> dict[int, IPAddress]:
        """Return the container's gateway for each address family.

        If the host is the gateway of a container subnet, give the host an address in that subnet.
        """
        conf = call.conf
        if delegated is not None:
            return {
                address.gateway.version: address.gateway for address in reversed(delegated.addresses) if address.gateway
            }
        gateways: dict[int, IPAddress] = {gateway.version: gateway for gateway in conf.ipam.gateways}
        for subnet in plan.subnets_needing_host_gateway(conf, requests, self._settings):
            address = await self._host_exposure.ensure_gateway_address(
                subnet, masquerade=plan.is_masquerade_enabled(conf)
            )
            gateways.setdefault(subnet.version, address.ip)
        return gateways

    async def _collect_labels(self, call: CniCall) -> Labels:
        """Return the container's labels. Those of the CNI request take precedence over those of the runtime."""
        from_runtime = await self._runtime_inventory.read_labels(call.container, Path(call.netns))
        from_request = close_misspelt_policy_labels(plan.container_labels(call))
        return override_labels(from_runtime, encode_policy_labels(from_request))

    def _build_attach_spec(
        self, call: CniCall, requests: Sequence[AddressRequest], routes: Sequence[ResultRoute], labels: Labels
    ) -> AttachSpec:
        conf = call.conf
        is_explicit = conf.ipam.routes is not None or not conf.ipam.is_weave_ipam
        spec_routes = tuple((route.destination, route.gateway, tuple(route.options.items())) for route in routes)
        return AttachSpec(
            container=call.container,
            netns=Path(call.netns),
            interface=call.interface,
            address_requests=tuple(requests),
            fqdns=dns_names_to_register(call, self._settings),
            mac=plan.requested_mac(call),
            mtu=conf.mtu,
            hairpin=conf.hairpin,
            routes=spec_routes if is_explicit else (),
            routes_if_absent=() if is_explicit else spec_routes,
            multicast_route=False,
            labels=labels,
            network=conf.name,
            fail_if_exists=True,
        )

    async def _limit_bandwidth(self, call: CniCall) -> None:
        limits = call.conf.bandwidth
        if limits:
            await self._datapath.limit_bandwidth(
                call.container,
                call.interface,
                Path(call.netns),
                to_container=_to_bandwidth_limit(limits.ingress),
                from_container=_to_bandwidth_limit(limits.egress),
            )

    def _build_result(
        self,
        call: CniCall,
        attachment: ContainerAttachment,
        gateways: dict[int, IPAddress],
        routes: Sequence[ResultRoute],
        delegated: DnsSettings,
    ) -> CniResult:
        host_end, host_mac = self._datapath.host_veth_name_and_mac(call.container, call.interface)
        interfaces = (
            ResultInterface(self._settings.bridge, self._datapath.bridge_mac, self._datapath.mtu),
            ResultInterface(host_end, host_mac, attachment.mtu),
            ResultInterface(call.interface, attachment.mac, attachment.mtu, call.netns),
        )
        addresses = tuple(ResultAddress(address, gateways.get(address.version), 2) for address in attachment.addresses)
        kept = tuple(route for route in routes if route.destination not in attachment.already_routed_subnets)
        return CniResult(interfaces, addresses, kept, self._build_dns_settings(call, delegated))

    def _build_dns_settings(self, call: CniCall, delegated: DnsSettings) -> DnsSettings:
        bridge = self._address_manager.bridge_ip
        if not call.conf.uses_weave_dns or bridge is None or not self._settings.dns_domain:
            return call.conf.dns.with_defaults(delegated)
        domain = self._settings.dns_domain.rstrip(".")
        return call.conf.dns.with_defaults(DnsSettings((str(bridge.ip),), domain, (domain,))).with_defaults(delegated)

    def _has_attachment_record(self, call: CniCall) -> bool:
        recorded = any(
            (attachment.container, attachment.interface) == (call.container, call.interface)
            for attachment in self._attachment_manager.attachments()
        )
        held = self._address_manager.lookup(ipam_owner_id(call.container, call.interface), None)
        return recorded and (bool(held) or not call.conf.ipam.is_weave_ipam or not self._settings.ipam_ranges)


def require_attachments_to_keep(call: CniCall) -> frozenset[tuple[str, str]]:
    """Return the attachments that CNI GC must keep. Raise an error if the runtime omitted the list."""
    if call.conf.valid_attachments is None:
        raise invalid_config_error(
            "cni.dev/valid-attachments is missing; refusing GC, which would remove every container"
        )
    return call.conf.valid_attachments


def raise_gc_failures(failures: Sequence[str]) -> None:
    """Raise one `CniError` that lists all attachments that could not be removed; do nothing if there are none."""
    if failures:
        raise CniError(ErrorCode.IO_FAILURE, f"{len(failures)} attachments could not be removed: {'; '.join(failures)}")


def dns_names_to_register(call: CniCall, host: RouterCniSettings) -> tuple[str, ...]:
    """Return the DNS names to register. The name of a pod or Nomad group is skipped if it is not a valid DNS name."""
    names = list(plan.requested_dns_aliases(call, host))
    for name in filter(None, (plan.pod_dns_name(call, host), *plan.nomad_dns_names(call, host))):
        try:
            qualify_name(name, host.dns_domain)
        except LocalError as exc:
            log.info("cannot register a container's name in DNS", extra=fields(container=call.container, reason=exc))
        else:
            names.append(name)
    return tuple(names)


def _require_netns_exists(call: CniCall) -> None:
    if not os.path.exists(call.netns):
        raise CniError(ErrorCode.UNKNOWN_CONTAINER, f"there is no network namespace at {call.netns}")


def _result_to_address_requests(delegated: CniResult) -> tuple[AddressRequest, ...]:
    return tuple(StaticIpRequest(address.cidr) for address in delegated.addresses)


def _to_bandwidth_limit(rate: RateLimitConf) -> BandwidthLimit:
    return BandwidthLimit(rate.rate_bps // BITS, rate.burst_bits // BITS)

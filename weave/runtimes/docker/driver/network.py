"""The network driver for Docker. `weave.runtimes.docker.driver.ipam` is the matching IPAM driver.

    docker run       RequestAddress   allocates an address to a temporary owner
                     CreateEndpoint   returns the MAC, so that Docker shows the MAC that the container will have
                     Join             attaches the container. Its interface stays on the host until Docker moves it into
                                      the container and configures the address. Only then does its name resolve
    docker stop      Leave            detaches the container and releases its address

`Join` must work while Docker's API is unresponsive, because Docker starts containers before it serves its API. Such a
container is attached under a provisional id, until `ContainerIdentifier` has read its real id, name and labels.

Docker normally provides external connectivity and published ports through `docker_gwbridge`. A container without
published ports uses the weave bridge as its gateway instead, if `weave expose` gave the host an IP in its subnet.
"""

import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass

import trio

from weave.api.address_request import StaticIpRequest
from weave.api.control import DEFAULT_INTERFACE, AttachSpec, ContainerAttachment, DetachSpec
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.runtime_labels import labels_for_policy_selectors
from weave.controllers.networks.controller import NetworkController
from weave.controllers.networks.registry import DOCKER_PREFIX, STATIC_IPS, NetworkEntry
from weave.controllers.networks.spec import parse_options
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.hooks import AsyncHook
from weave.logs import fields
from weave.model.addresses import IPInterface, parse_ip_interface, parse_network
from weave.model.containers.image_labels import list_namespace_keys
from weave.model.containers.labels import LABELS_UNKNOWN, MAX_LABELS, Labels
from weave.model.containers.policy_labels import override_labels
from weave.model.containers.withheld_labels import public_labels
from weave.model.names import PeerName
from weave.net.datapath import Datapath
from weave.net.naming import container_mac, validate_interface_name
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.client.engine import JoiningContainer
from weave.runtimes.docker.connectivity.controller import ConnectivityController
from weave.runtimes.docker.connectivity.options import refuse_invalid_options, refuse_unenforced_options
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.container import DockerContainer, ListedEndpoint
from weave.runtimes.docker.containers.images import LabelOriginRecord
from weave.runtimes.docker.dns.names import DockerDnsController, is_provisional
from weave.runtimes.docker.driver.aliases import DRIVER
from weave.runtimes.docker.driver.creation import NetworkProvisioner
from weave.runtimes.docker.driver.identification import STARTING_INTERVAL_S, ContainerIdentifier
from weave.runtimes.docker.driver.interface_names import NAME_OPTION, choose_interface_name
from weave.runtimes.docker.driver.ipam import UNUSED_S, DockerIpamDriver
from weave.runtimes.docker.driver.policy_labels import SERVICE_UNKNOWN, PolicyLabelRecord, read_start_labels
from weave.runtimes.docker.driver.protocol import Handler, Request
from weave.runtimes.docker.driver.sandboxes import Sandbox, SandboxTracker
from weave.runtimes.docker.hairpin import HairpinRule
from weave.system.reconciler import BURST_DEBOUNCE_S, Reconciler, defer_reconcilers

log = logging.getLogger("weave.docker")

NO_OPS = (
    "NetworkDriver.ProgramExternalConnectivity",
    "NetworkDriver.RevokeExternalConnectivity",
    "NetworkDriver.DiscoverNew",
    "NetworkDriver.DiscoverDelete",
)
"""The plugin methods that the driver acknowledges without doing anything."""
PORTS = "com.docker.network.portmap"
INTERNAL = "com.docker.network.internal"
DRIVER_OPTIONS = "com.docker.network.generic"
MULTICAST = "224.0.0.0/4"
ON_LINK = 1
"""Docker's type of a route without a gateway."""


@dataclass(frozen=True, slots=True)
class DockerEndpoint:
    """The addresses and the MAC that `CreateEndpoint` assigned to an endpoint."""

    addresses: tuple[IPInterface, ...]
    mac: str
    interface: str = ""
    """The interface name that the user requested, if any."""
    has_subnet_route: bool = True
    """False if Docker configures a /32 or /128 address. Docker then has no route to a gateway in the subnet."""


class DockerDriver:
    """Handles the requests of Docker's network plugin protocol."""

    def __init__(
        self,
        *,
        local_peer: PeerName,
        daemon: DockerDaemon,
        cache: ContainerCache,
        address_manager: AddressManager,
        containers: AttachmentManager,
        datapath: Datapath,
        names: DockerDnsController,
        networks: NetworkController,
        addresses: DockerIpamDriver,
        provisioner: NetworkProvisioner,
        hairpin: HairpinRule,
        connectivity: ConnectivityController,
        policy_labels: PolicyLabelRecord,
        label_origins: LabelOriginRecord,
        gateways: Callable[[], Sequence[IPInterface]],
    ) -> None:
        """`gateways` returns this host's `weave expose` addresses whose subnets are masqueraded."""
        self.on_gwbridge_needed = AsyncHook[[]]()
        """Called before Docker connects a container to `docker_gwbridge`, unless Docker's API is unresponsive."""
        self._local_peer = local_peer
        self._label_origins = label_origins
        self._daemon = daemon
        self._cache = cache
        self._address_manager = address_manager
        self._attachment_manager = containers
        self._dns_controller = names
        self._network_controller = networks
        self._ipam_driver = addresses
        self._provisioner = provisioner
        self._hairpin_rule = hairpin
        self._connectivity = connectivity
        self._policy_label_record = policy_labels
        self._get_gateway_addresses = gateways
        self._endpoints: dict[str, DockerEndpoint] = {}
        """The created endpoints by id, until Docker deletes them."""
        self._sandboxes = SandboxTracker(
            daemon=daemon, containers=containers, datapath=datapath, names=names, addresses=addresses
        )
        self._identifier = ContainerIdentifier(
            daemon=daemon,
            cache=cache,
            containers=containers,
            sandboxes=self._sandboxes,
            policy_labels=policy_labels,
            label_origins=label_origins,
            on_identified=self._resume_start,
        )
        self._nursery: trio.Nursery | None = None
        self._reconciler = Reconciler(
            "docker",
            self._reconcile,
            resync_s=UNUSED_S / 2,
            impact="Docker's networks and static IPs are not in sync with weave",
        )
        cache.on_changed.subscribe(self._identifier.reconciler.trigger)
        cache.on_started.subscribe(self._resync_if_attached)
        cache.on_renamed.subscribe(self._resync_if_attached)

    @property
    def handlers_by_plugin_method(self) -> Mapping[str, Handler]:
        """Return the handlers by plugin method."""
        return {
            **dict.fromkeys(NO_OPS, _constant_handler({})),
            "Plugin.Activate": _constant_handler({"Implements": ["NetworkDriver", "IpamDriver"]}),
            "NetworkDriver.GetCapabilities": _constant_handler({"Scope": "local", "ConnectivityScope": "global"}),
            "NetworkDriver.CreateNetwork": self._create_network,
            "NetworkDriver.DeleteNetwork": self._delete_network,
            "NetworkDriver.CreateEndpoint": self._create_endpoint,
            "NetworkDriver.EndpointOperInfo": self._describe_endpoint,
            "NetworkDriver.Join": self._join,
            "NetworkDriver.Leave": self._leave,
            "NetworkDriver.DeleteEndpoint": self._delete_endpoint,
            "IpamDriver.GetCapabilities": _constant_handler({"RequiresMACAddress": False}),
            "IpamDriver.GetDefaultAddressSpaces": _constant_handler(
                {"LocalDefaultAddressSpace": DRIVER, "GlobalDefaultAddressSpace": DRIVER}
            ),
            "IpamDriver.RequestPool": self._ipam_driver.request_pool,
            "IpamDriver.ReleasePool": self._ipam_driver.release_pool,
            "IpamDriver.RequestAddress": self._ipam_driver.request_address,
            "IpamDriver.ReleaseAddress": self._ipam_driver.release_address,
        }

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run background jobs, and resync with Docker periodically and whenever it responds again, until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self._daemon.on_connected.subscribe(self._reconciler.trigger, self._identifier.reconciler.trigger)
            await nursery.start(self._daemon.run)
            await nursery.start(self._ipam_driver.container_locks.run)
            nursery.start_soon(self._identifier.reconciler.run)
            task_status.started()
            await self._reconciler.run()

    def _resume_start(self, sandbox: Sandbox, endpoint: ListedEndpoint) -> None:
        self._run_in_background(self._sandboxes.resume_start, sandbox, endpoint.endpoint_id, endpoint.network_id)
        self._schedule_resync()

    async def _resync_if_attached(self, container: DockerContainer) -> None:
        """Resync after an attached container has started or was renamed, so that its IPs are reserved for its name."""
        if any(row.container == container.container_id for row in self._attachment_manager.attachments()):
            self._schedule_resync()

    async def _reconcile(self) -> None:
        await self._ipam_driver.release_ips_on_join_timeout(trio.current_time())
        try:
            await self._resync_with_docker()
        except WeaveError, trio.TooSlowError:
            raise
        except Exception as exc:  # a supervisor: an unexpected response from Docker must not crash the router
            log.exception("internal error while resyncing with Docker")
            raise EnvironmentFailure("internal error; see the router's log") from exc

    async def _resync_with_docker(self) -> None:
        """Resync with Docker, to detect network and container changes about which Docker does not notify plugins."""
        settled = (
            self._network_controller.registry.local_docker_networks.keys() - self._provisioner.provisioning_network_ids
        )
        is_creating = self._provisioner.provisioning_network_ids or self._ipam_driver.is_creating_network
        replaced = (
            frozenset() if is_creating else self._ipam_driver.auxiliary_addresses
        )  # Docker may not list a new network yet
        networks = await self._daemon.list_networks()
        if networks is None:
            return
        containers = await self._cache.read()
        names = {network.name for network in networks}
        await self._policy_label_record.replace(
            container.labels for container in containers if container.network_names & names
        )
        for removed in settled - {STATIC_IPS, *(network.network_id for network in networks)}:
            await self._network_controller.registry.remove(removed)
        for network in networks:
            if network.network_id in self._provisioner.provisioning_network_ids:
                continue
            if network.uses_weave_ipam:
                await self._provisioner.publish_network(network, containers)
            else:
                await self._provisioner.provision(network.network_id)
        self._ipam_driver.replace_auxiliary_addresses(
            replaced, (network.gateway_and_aux_addresses for network in networks)
        )
        await self._ipam_driver.sync_ip_reservations(containers)
        await self._reserve_ips_of_running_containers(containers)
        await self._add_missing_labels(containers)

    async def _add_missing_labels(self, containers: Sequence[DockerContainer]) -> None:
        """Give running containers the labels that an earlier release omitted, or that Docker has reported late."""
        by_id = {container.container_id: container for container in containers}
        for attachment in self._attachment_manager.attachments():
            container = by_id.get(attachment.container)
            if container is not None and (attachment.network or "").startswith(DOCKER_PREFIX):
                listed, present = container.labels_with_volume, attachment.all_labels
                if present.get(LABELS_UNKNOWN) == SERVICE_UNKNOWN:
                    listed, present = (
                        await read_start_labels(self._daemon.engine, self._label_origins, container, listed),
                        {},
                    )
                elif any(key not in present for key in list_namespace_keys(listed, is_from_compose=False)):
                    listed = await self._label_origins.omit_inherited(container, listed)
                from_docker = labels_for_policy_selectors(listed)
                merged = override_labels(from_docker, present)
                labels = merged if len(public_labels(merged)) <= MAX_LABELS else from_docker
                if labels != attachment.all_labels and len(public_labels(labels)) <= MAX_LABELS:
                    await self._attachment_manager.set_labels(attachment.container, attachment.interface, labels)

    async def _reserve_ips_of_running_containers(self, containers: Sequence[DockerContainer]) -> None:
        """Reserve the IPs that the background job of `Join` has not stored, because it failed or the router stopped."""
        attachments = {attachment.network: attachment for attachment in self._attachment_manager.attachments()}
        for container in containers:
            networks = [DOCKER_PREFIX + endpoint for endpoint in sorted(container.endpoint_ids) if container.is_running]
            attached = [attachments[network] for network in networks if network in attachments]
            await self._ipam_driver.reserve_missing_ips(
                container.name, [address.ip for attachment in attached for address in attachment.addresses]
            )

    # -- networks -----------------------------------------------------------------------------------------------------

    async def _create_network(self, request: Request) -> Mapping[str, object]:
        """Accept a network. If it needs a different subnet, recreate it in the background."""
        identity = _read_string(request, "NetworkID")
        options = _read_object(request, "Options")
        if not identity:
            raise LocalError("Docker's request to create a network has no NetworkID")
        pools = [
            (pool.get("AddressSpace") == DRIVER, parse_network(str(pool.get("Pool"))))
            for pool in [*_read_object_list(request, "IPv4Data"), *_read_object_list(request, "IPv6Data")]
            if pool.get("Pool")
        ]
        chosen = _read_object(options, DRIVER_OPTIONS)
        refuse_invalid_options(chosen)
        refuse_unenforced_options(chosen, {pool.version for _, pool in pools}, is_internal=bool(options.get(INTERNAL)))
        driver_options = parse_options(chosen)
        await self._provisioner.check_default_ipam_subnets([pool for is_managed, pool in pools if not is_managed])
        self._network_controller.subnet_allocator.check_host_scope_not_shared(
            driver_options, [pool for _, pool in pools]
        )
        self._provisioner.check_subnets_unused(identity, [pool for _, pool in pools])
        managed = [pool for is_managed, pool in pools if is_managed]
        self._ipam_driver.mark_network_created(managed)
        dedicated = self._network_controller.subnet_allocator.exclude_shared_subnets(managed)
        if dedicated:
            # Docker does not pass the name. Without it, other hosts would take the subnets for another network's.
            reserved = self._network_controller.subnet_allocator.find_reserving_network(dedicated)
            self._network_controller.registry.publish_without_persisting(
                identity, reserved or NetworkEntry("", dedicated)
            )
        if any(pool.prefixlen for pool in managed):
            self._run_in_background(self._provisioner.provision_after_pending_recreations, identity)
        else:
            await self._provisioner.wait_for_network_recreations()
            self._run_in_background(self._provisioner.provision_and_resume, identity, await defer_reconcilers())
        self._connectivity.add_network(
            identity,
            chosen,
            is_internal=bool(options.get(INTERNAL)),
            has_ipv6=any(pool.version == 6 for _, pool in pools),
        )
        self._provisioner.provisioning_network_ids.add(identity)
        return {}

    async def _delete_network(self, request: Request) -> Mapping[str, object]:
        self._provisioner.handle_network_deleted(_read_string(request, "NetworkID"))
        self._connectivity.remove_network(_read_string(request, "NetworkID"))
        await self._network_controller.registry.remove(_read_string(request, "NetworkID"))
        self._schedule_resync()  # a concurrent resync may have published the network again
        return {}

    # -- containers ---------------------------------------------------------------------------------------------------

    async def _create_endpoint(self, request: Request) -> Mapping[str, object]:
        interface = request.get("Interface")
        requested = interface if isinstance(interface, dict) else {}
        addresses = [
            parse_ip_interface(str(requested[key])) for key in ("Address", "AddressIPv6") if requested.get(key)
        ]
        for address in addresses:
            if not self._network_controller.subnet_allocator.is_in_ipam_range(address.network):
                if _read_string(request, "NetworkID") in self._provisioner.provisioning_network_ids:
                    raise LocalError("the network is being recreated with the weave IPAM driver; repeat the command")
                raise LocalError(
                    f"{address} is not in weave's range; remove the network and recreate it with "
                    "--ipam-driver weave, either without --subnet or with a subnet within that range"
                )
        endpoint = _read_string(request, "EndpointID")
        mac = str(requested.get("MacAddress") or "")
        options = request.get("Options")
        name = _read_string(options, NAME_OPTION) if isinstance(options, dict) else ""
        if name:
            validate_interface_name(name)
        created = DockerEndpoint(
            tuple(map(self._ipam_driver.with_subnet_prefix_length, addresses)),
            mac or container_mac(endpoint, DEFAULT_INTERFACE, self._local_peer),
            name,
            _has_subnet_route(addresses),
        )
        subnets = [address.network for address in created.addresses]
        await self._provisioner.check_subnets_and_publish_network(_read_string(request, "NetworkID"), subnets)
        self._endpoints[endpoint] = created
        return {"Interface": {} if mac else {"MacAddress": created.mac}}

    async def _describe_endpoint(self, request: Request) -> Mapping[str, object]:
        """Add the IPv6 default route. From 28.1, Docker calls this method just before it starts the process."""
        await self._connectivity.ipv6.prepare(_read_string(request, "EndpointID"))
        return {"Value": {}}

    async def _delete_endpoint(self, request: Request) -> Mapping[str, object]:
        self._endpoints.pop(_read_string(request, "EndpointID"), None)
        return await self._leave(request)

    async def _join(self, request: Request) -> Mapping[str, object]:
        """Attach the container that Docker is starting."""
        endpoint = _read_string(request, "EndpointID")
        path = _read_string(request, "SandboxKey")
        joining = await self._daemon.find_joining_container(_read_string(request, "NetworkID"), endpoint)
        created = self._endpoints.get(endpoint) or self._rebuild_endpoint_from_docker(joining)
        ips = [address.ip for address in created.addresses]
        if joining is not None:
            self._ipam_driver.verify_guess(joining.name, ips)
        sandbox = self._sandboxes.find_or_register(path, joining)
        present = [
            attachment
            for attachment in self._attachment_manager.attachments()
            if attachment.container == sandbox.container_id
        ]
        name, prefix = choose_interface_name(
            created.interface, endpoint, len(present), is_running=joining is not None and joining.is_running
        )
        if created.interface:
            await self._sandboxes.reserve_interface_name(sandbox, endpoint, name)
        spec = AttachSpec(
            container=sandbox.container_id,
            netns=sandbox.netns,
            interface=name,
            mac=created.mac,
            address_requests=tuple(map(StaticIpRequest, created.addresses)),
            fqdns=() if joining is None else self._network_controller.dns_interceptor.names_to_fqdns([joining.name]),
            labels=await self._choose_labels(joining, present),
            network=DOCKER_PREFIX + endpoint,
            network_name=self._find_network_name(_read_string(request, "NetworkID"), joining),
            multicast_route=False,
        )
        temporary_ifname = f"wv{endpoint[:12]}"
        options = _read_object(request, "Options")
        if options.get(PORTS):
            await self._hairpin_rule.ensure()
        settings = self._connectivity.find_settings(_read_string(request, "NetworkID"), joining)
        async with self._connectivity.join(endpoint, settings, created.mac, options.get(PORTS)):
            with self._network_controller.previous_addresses.reserve_while_joining(ips):
                self._ipam_driver.release_provisional_addresses(ips)
                attachment = await self._sandboxes.join(sandbox, endpoint, spec, temporary_ifname)
        self._run_in_background(
            self._dns_controller.intercept_dns, DOCKER_PREFIX + endpoint, attachment.mac, spec.netns
        )
        self._run_in_background(
            self._sandboxes.complete_start, sandbox, endpoint, temporary_ifname, _read_string(request, "NetworkID")
        )
        if joining is not None:  # a container that crashes at once never completes its start
            self._run_in_background(self._ipam_driver.reserve_missing_ips, joining.name, ips)
        self._schedule_resync()
        if is_provisional(attachment):
            self._identifier.reconciler.trigger_at(trio.current_time() + STARTING_INTERVAL_S)
        needs_gwbridge = options.get(PORTS) or not settings.options.masquerades
        needs_gateway = joining is not None and not (
            joining.is_network_internal or joining.is_running or needs_gwbridge
        )
        gateway = self._build_gateway_fields(created.addresses) if needs_gateway and created.has_subnet_route else {}
        if joining is not None and not (gateway or joining.is_network_internal):
            await self.on_gwbridge_needed()
        return {
            "InterfaceName": {"SrcName": temporary_ifname, "DstPrefix": prefix},
            "StaticRoutes": self._list_static_routes(created, is_first_interface=not present),
            **gateway,
        }

    def _list_static_routes(self, endpoint: DockerEndpoint, *, is_first_interface: bool) -> list[Mapping[str, object]]:
        """Return the IPv4 routes that must exist before the first connection, which would use `docker_gwbridge`."""
        siblings = self._network_controller.registry.network_map.sibling_routes(endpoint.addresses)
        destinations = [str(subnet) for subnet in siblings if subnet.version == 4]
        if is_first_interface:  # a container has one such route
            destinations.append(MULTICAST)
        return [{"Destination": destination, "RouteType": ON_LINK} for destination in destinations]

    def _find_network_name(self, network_id: str, joining: JoiningContainer | None) -> str:
        """Return the name by which proxies match a network. The registry lacks the name of a network that is new."""
        registered = self._network_controller.registry.docker_network_name(network_id)
        return registered or ("" if joining is None else joining.network_name)

    async def _choose_labels(self, joining: JoiningContainer | None, present: Sequence[ContainerAttachment]) -> Labels:
        """Return the labels for a new interface of a container that has the interfaces `present`."""
        if joining is None and present and not is_provisional(present[0]):
            return present[0].all_labels
        if joining is None:
            return await self._policy_label_record.choose_provisional(is_docker_starting=self._daemon.is_starting)
        labels = await read_start_labels(self._daemon.engine, self._label_origins, joining, joining.labels)
        await self._policy_label_record.add(labels)
        return labels_for_policy_selectors(labels)

    def _rebuild_endpoint_from_docker(self, joining: JoiningContainer | None) -> DockerEndpoint:
        """Return addresses and MAC from Docker, for an endpoint that was created before the router restarted."""
        if joining is None:
            raise EnvironmentFailure(
                "the router restarted while Docker was starting this container; recreate the container"
            )
        addresses = [*map(parse_ip_interface, joining.addresses)]
        return DockerEndpoint(
            tuple(map(self._ipam_driver.with_subnet_prefix_length, addresses)),
            joining.mac or "",
            has_subnet_route=_has_subnet_route(addresses),
        )

    def _build_gateway_fields(self, addresses: Sequence[IPInterface]) -> Mapping[str, object]:
        """Return the `Join` response fields that make the bridge the default gateway; empty if it cannot be one."""
        subnets = {address.network for address in addresses}
        usable = {gateway.version: gateway for gateway in self._get_gateway_addresses() if gateway.network in subnets}
        if 4 not in usable:
            return {}
        bridge = self._address_manager.bridge_ip  # unlike an exposed address, this address stays after `weave hide`
        ipv4 = bridge if bridge is not None and bridge.network == usable[4].network else usable[4]
        return {
            "Gateway": str(ipv4.ip),
            "DisableGatewayService": True,
            **({"GatewayIPv6": str(usable[6].ip)} if 6 in usable else {}),
        }

    async def _leave(self, request: Request) -> Mapping[str, object]:
        endpoint = _read_string(request, "EndpointID")
        self._dns_controller.stop_intercepting_dns(DOCKER_PREFIX + endpoint)
        self._sandboxes.remove_endpoint(endpoint)
        self._attachment_manager.deleted_interface_tracker.forget_interfaces_of(network=DOCKER_PREFIX + endpoint)
        while attachment := self._find_attachment(endpoint):  # identification may change the id during the detach
            await self._attachment_manager.detach(DetachSpec(attachment.container, attachment.interface))
        self._schedule_resync()
        return {}

    def _find_attachment(self, endpoint: str) -> ContainerAttachment | None:
        attachments = self._attachment_manager.attachments()
        return next((attachment for attachment in attachments if attachment.network == DOCKER_PREFIX + endpoint), None)

    def _schedule_resync(self) -> None:
        self._reconciler.trigger_at(trio.current_time() + BURST_DEBOUNCE_S)

    def _run_in_background(self, job: Callable[..., Awaitable[None]], *arguments: object) -> None:
        """Run a job in the background, after the response to the current request. Failures are logged."""
        assert self._nursery is not None, "requests arrive only while the driver runs"
        self._nursery.start_soon(_run_logging_errors, job, *arguments)


async def _run_logging_errors(job: Callable[..., Awaitable[None]], *arguments: object) -> None:
    try:
        await job(*arguments)
    except (WeaveError, trio.TooSlowError) as exc:
        log.warning("a background job of the Docker driver failed", extra=fields(job=job.__name__, reason=exc))
    except Exception:  # a supervisor: an unexpected response from Docker must not crash the router
        log.exception("internal error in a background job of the Docker driver", extra=fields(job=job.__name__))


def _has_subnet_route(addresses: Sequence[IPInterface]) -> bool:
    return all(address.network.prefixlen < address.max_prefixlen for address in addresses)


def _constant_handler(response: Mapping[str, object]) -> Handler:
    async def handler(_request: Request) -> Mapping[str, object]:
        return response

    return handler


def _read_string(request: Request, key: str) -> str:
    value = request.get(key)
    return value if isinstance(value, str) else ""


def _read_object(request: Request, key: str) -> Request:
    value = request.get(key)
    return value if isinstance(value, dict) else {}


def _read_object_list(request: Request, key: str) -> list[dict[str, object]]:
    value = request.get(key)
    return [element for element in value if isinstance(element, dict)] if isinstance(value, list) else []

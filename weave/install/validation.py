"""Validate router options as the router will, before a command redeems a token or writes a file."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from weave.config.clusters import refuse_host_ip_in_network_range
from weave.config.options import DEFAULT_RANGE
from weave.config.range_overlaps import check_no_host_ip_in_range, check_no_route_overlap
from weave.config.settings import PLACEHOLDER_PEER, Settings, parse_settings
from weave.install import environment, files
from weave.install.founding import PLACEHOLDER_PASSWORD
from weave.model.addresses import parse_host_ip
from weave.net.host import inspection
from weave.net.model import DatapathConfig
from weave.netlink.connection import Netlink

if TYPE_CHECKING:
    from weave.mesh.keys.invitations import JoinSettings

_FILE_OPTIONS = ("--password-file", "--accept-password-file", "--ui-token-file", "--bgp")
"""The options that name files. The files of a machine image are not at these paths."""


def parse_settings_after_install(
    root: Path, peers: Sequence[str], network: JoinSettings | None, options: Sequence[str]
) -> Settings:
    """Return the router's settings after `files.install` with these arguments; raise `LocalError` if invalid."""
    return _parse_service_arguments(root, files.router_arguments_after_install(root, peers, network, options))


def _parse_service_arguments(root: Path, arguments: Sequence[str]) -> Settings:
    if root != Path("/"):
        arguments = list(environment.without_options(arguments, _FILE_OPTIONS))
    unwritten = (environment.PASSWORD_OPTION, environment.PREVIOUS_PASSWORD_OPTION)
    is_open = environment.NO_PASSWORD_OPTION in arguments and environment.PASSWORD_OPTION not in arguments
    return parse_settings(
        [argument for argument in arguments if argument not in unwritten], {} if is_open else PLACEHOLDER_PASSWORD
    )


def check_systemd_service_options(
    root: Path, peers: Sequence[str], network: JoinSettings | None, options: Sequence[str] = ()
) -> None:
    """Raise `LocalError` if the router would refuse to start after `files.install` with these arguments."""
    validate_service_arguments(root, files.router_arguments_after_install(root, peers, network, options))


def validate_service_arguments(root: Path, arguments: Sequence[str]) -> Settings:
    """Return the settings for all arguments of the service; raise `LocalError` if the router would refuse them."""
    settings = _parse_service_arguments(root, arguments)
    if root != Path("/"):
        return settings
    before = files.network_wide_options(root)
    has_state = files.state_file_path(root).exists()
    ranges = ",".join(map(str, settings.ipalloc_range))
    check_no_host_network_overlap(
        settings,
        is_new_range=not has_state or before.get("--ipalloc-range", DEFAULT_RANGE) != ranges,
        is_new_network=not has_state or "--cluster-name" not in before,
    )
    return settings


def check_no_host_network_overlap(settings: Settings, *, is_new_range: bool, is_new_network: bool) -> None:
    """Raise `LocalError` if a range that the router uses for the first time overlaps a network of this host."""
    devices = DatapathConfig(PLACEHOLDER_PEER, bridge=settings.bridge, port=settings.vxlan_port).devices
    with Netlink() as netlink:
        addresses = inspection.host_addresses(netlink, devices)
        if is_new_range:
            if not settings.is_explicit_ipalloc_range:
                check_no_route_overlap(
                    settings.ipalloc_range,
                    lambda range_: inspection.overlapping_routes(netlink, range_, settings.bridge),
                )
            peers = {
                peer: frozenset([address]) for peer in settings.peers if (address := parse_host_ip(peer)) is not None
            }
            check_no_host_ip_in_range(settings.ipalloc_range, addresses, peers)
    if is_new_network:
        outside_cluster = {
            address: device
            for address, device in addresses.items()
            if not any(address in range_ for range_ in settings.ipalloc_range)
        }
        refuse_host_ip_in_network_range(settings.network_range, outside_cluster)

"""Interpret the options of Docker's bridge driver on a weave network. No I/O."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import Enum, auto

from weave.controllers.networks.spec import SCOPE_OPTION, SECONDARY_ADDRESSES_OPTION, SUBNET_OPTION
from weave.errors import LocalError
from weave.model.addresses import EVERYWHERE, IPAddress, parse_address
from weave.model.go_booleans import FALSE, TRUE

_BRIDGE = "com.docker.network.bridge."
HOST_BINDING = _BRIDGE + "host_binding_ipv4"
ICC = _BRIDGE + "enable_icc"
MASQUERADE = _BRIDGE + "enable_ip_masquerade"
_INHIBIT_IPV4 = _BRIDGE + "inhibit_ipv4"
_GATEWAY_MODES = (_BRIDGE + "gateway_mode_ipv4", _BRIDGE + "gateway_mode_ipv6")
_OTHER_EFFECTIVE_OPTIONS = (
    SUBNET_OPTION,
    SCOPE_OPTION,
    SECONDARY_ADDRESSES_OPTION,
    "com.docker.network.enable_ipv4",
    "com.docker.network.enable_ipv6",
    "works.weave.multicast",
)


class OptionEffect(Enum):
    """What weave does with an option."""

    HONOURED = auto()
    IGNORED = auto()
    UNENFORCED = auto()
    """The option would restrict the traffic of a bridge network."""
    INVALID = auto()


@dataclass(frozen=True, slots=True)
class BridgeOptions:
    """The restrictions that weave enforces. The defaults restrict nothing."""

    host_binding: IPAddress | None = None
    """The host IP of the published ports that name none."""
    allows_icc: bool = True
    masquerades: bool = True

    def includes(self, other: BridgeOptions) -> bool:
        """Return whether these options have every restriction of the other options."""
        return (
            other.host_binding in (None, self.host_binding)
            and (other.allows_icc or not self.allows_icc)
            and (other.masquerades or not self.masquerades)
        )


def parse_bridge_options(options: Mapping[str, object]) -> BridgeOptions:
    """Return the restrictions among a network's driver options, skipping invalid values."""
    binding = _parse_binding(options.get(HOST_BINDING))
    return BridgeOptions(
        None if binding == EVERYWHERE[4].network_address else binding,
        options.get(ICC) not in FALSE,
        options.get(MASQUERADE) not in FALSE,
    )


def refuse_invalid_options(options: Mapping[str, object]) -> None:
    """Raise `LocalError` for a value that the bridge driver refuses too."""
    for key, value in options.items():
        if effect_of(key, value) is OptionEffect.INVALID:
            expected = "an IP address" if key == HOST_BINDING else "true or false"
            raise LocalError(f"the option {key} should be {expected}")


def refuse_unenforced_options(
    options: Mapping[str, object], ip_versions: Collection[int], *, is_internal: bool
) -> None:
    """Raise `LocalError` for a restriction that a bridge network would have, and that weave cannot enforce."""
    for key, value in options.items():
        is_unenforced = effect_of(key, value) is OptionEffect.UNENFORCED
        if is_unenforced and is_applicable(key, str(value), ip_versions, is_internal=is_internal):
            raise LocalError(
                f"weave cannot enforce the option {key}={value}; remove the option, or use the driver bridge"
            )


def is_applicable(key: str, value: str, ip_versions: Collection[int], *, is_internal: bool) -> bool:
    """Return whether an option would have an effect on a bridge network of this kind."""
    if key in _GATEWAY_MODES:
        return int(key[-1]) in ip_versions and is_internal == (value == "isolated")
    return not is_internal or key == ICC


def effect_of(key: str, value: object) -> OptionEffect:
    """Return what weave does with one driver option."""
    if key == HOST_BINDING:
        return OptionEffect.INVALID if _parse_binding(value) is None else OptionEffect.HONOURED
    if key in (ICC, MASQUERADE):
        return OptionEffect.HONOURED if value in TRUE | FALSE else OptionEffect.INVALID
    if key == _INHIBIT_IPV4:
        return OptionEffect.HONOURED if value in FALSE else OptionEffect.UNENFORCED
    if key in _GATEWAY_MODES and value != "nat-unprotected":
        return OptionEffect.HONOURED if value == "nat" else OptionEffect.UNENFORCED
    return OptionEffect.HONOURED if key in _OTHER_EFFECTIVE_OPTIONS else OptionEffect.IGNORED


def _parse_binding(value: object) -> IPAddress | None:
    try:
        return parse_address(value) if isinstance(value, str) else None
    except LocalError:
        return None

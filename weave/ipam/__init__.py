"""IP address management (IPAM): which peer owns which part of the range, and which container uses which address.

`IpamCore` makes all decisions without input or output. `IpamService` runs it on trio with a store. `Allocators`
combines the services for IPv4 and IPv6. Public names are loaded on first use.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from weave.ipam.allocators import Allocators
    from weave.ipam.bootstrap.modes import ConsensusMode, InitMode, ObserverMode, SeedMode
    from weave.ipam.bootstrap.modes import ConsensusMode as Consensus
    from weave.ipam.bootstrap.modes import ObserverMode as Observer
    from weave.ipam.bootstrap.modes import SeedMode as Seed
    from weave.ipam.core import IpamCore
    from weave.ipam.effects import Effect, Outcome, Persist, Publish, RequestCompleted, SendTo
    from weave.ipam.effects import RequestCompleted as Answer
    from weave.ipam.errors import AddressNotHeld, AddressTaken, Released
    from weave.ipam.service import IpamService, Reservation
    from weave.ipam.views import IpamView, OwnerView, PaxosView, RangeView

__all__ = [
    "AddressNotHeld",
    "AddressTaken",
    "Allocators",
    "Answer",
    "Consensus",
    "ConsensusMode",
    "Effect",
    "InitMode",
    "IpamCore",
    "IpamService",
    "IpamView",
    "Observer",
    "ObserverMode",
    "Outcome",
    "OwnerView",
    "PaxosView",
    "Persist",
    "Publish",
    "RangeView",
    "Released",
    "RequestCompleted",
    "Reservation",
    "Seed",
    "SeedMode",
    "SendTo",
]

_HOMES = {
    "Allocators": "allocators",
    "IpamCore": "core",
    **dict.fromkeys(("IpamService", "Reservation"), "service"),
    **dict.fromkeys(("Effect", "Outcome", "Persist", "Publish", "RequestCompleted", "SendTo"), "effects"),
    **dict.fromkeys(("AddressNotHeld", "AddressTaken", "Released"), "errors"),
    **dict.fromkeys(("ConsensusMode", "InitMode", "ObserverMode", "SeedMode"), "bootstrap.modes"),
    **dict.fromkeys(("IpamView", "OwnerView", "PaxosView", "RangeView"), "views"),
}
_RENAMED = {"Answer": "RequestCompleted", "Consensus": "ConsensusMode", "Observer": "ObserverMode", "Seed": "SeedMode"}
"""Backward-compatible aliases, each mapped to its current name."""


def __getattr__(name: str) -> object:
    """Load a public name from its module on first use."""
    name = _RENAMED.get(name, name)
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_HOMES[name]}"), name)

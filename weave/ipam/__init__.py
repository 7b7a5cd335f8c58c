"""IP address management (IPAM): which peer owns which part of the range, and which container uses which address.

`IpamCore` makes all decisions without input or output. `IpamService` runs it on trio with a store. `Allocators`
combines the services for IPv4 and IPv6. Public names are loaded on first use.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from weave.ipam.allocators import Allocators
    from weave.ipam.bootstrap.modes import Consensus, InitMode, Observer, Seed
    from weave.ipam.core import IpamCore
    from weave.ipam.effects import Answer, Effect, Outcome, Persist, Publish, SendTo
    from weave.ipam.errors import AddressNotHeld, AddressTaken, Released
    from weave.ipam.service import IpamService, Reservation
    from weave.ipam.views import IpamView, OwnerView, PaxosView, RangeView

__all__ = [
    "AddressNotHeld",
    "AddressTaken",
    "Allocators",
    "Answer",
    "Consensus",
    "Effect",
    "InitMode",
    "IpamCore",
    "IpamService",
    "IpamView",
    "Observer",
    "Outcome",
    "OwnerView",
    "PaxosView",
    "Persist",
    "Publish",
    "RangeView",
    "Released",
    "Reservation",
    "Seed",
    "SendTo",
]

_HOMES = {
    "Allocators": "allocators",
    "IpamCore": "core",
    **dict.fromkeys(("IpamService", "Reservation"), "service"),
    **dict.fromkeys(("Answer", "Effect", "Outcome", "Persist", "Publish", "SendTo"), "effects"),
    **dict.fromkeys(("AddressNotHeld", "AddressTaken", "Released"), "errors"),
    **dict.fromkeys(("Consensus", "InitMode", "Observer", "Seed"), "bootstrap.modes"),
    **dict.fromkeys(("IpamView", "OwnerView", "PaxosView", "RangeView"), "views"),
}


def __getattr__(name: str) -> object:
    """Load a public name from its module on first use."""
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_HOMES[name]}"), name)

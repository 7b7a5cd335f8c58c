"""The errors of the allocator that callers need to distinguish."""

from weave.errors import LocalError


class AddressTaken(LocalError):  # noqa: N818 - a released name
    """The address is already allocated to another container."""


class AddressNotHeld(LocalError):  # noqa: N818 - a released name
    """The address to release is not allocated to that container."""


class Released(LocalError):  # noqa: N818 - a released name
    """A container's addresses were released while its request for an address was still pending."""

"""API errors that a client can distinguish by a machine-readable reason.

The router raises these (or a plain `LocalError`, `EnvironmentFailure`) from its API operations;
`weave.api.server.replies` turns each into an HTTP status and a JSON body, and the client turns that body back into one
line for the user.
"""

from weave.errors import EnvironmentFailure, LocalError


class NotFound(LocalError):  # noqa: N818 - named after its HTTP reason
    """The requested object does not exist on this host: 404 `not-found`."""


class FeatureDisabled(LocalError):  # noqa: N818 - named after its HTTP reason
    """The request needs a feature that is disabled on this router, such as IPAM: 404 `off`."""


class Conflict(LocalError):  # noqa: N818 - named after its HTTP reason
    """The request contradicts the current state, for example because an address is in use: 409 `conflict`."""


class RouterNotReady(EnvironmentFailure):
    """The router is still starting, or is stopping; the client may try again later: 503 `not-ready`."""

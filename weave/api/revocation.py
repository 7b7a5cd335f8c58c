"""The result of `weave revoke` and the list of unused, unexpired invitations, as JSON and as text."""

from collections.abc import Sequence
from typing import NotRequired, TypedDict

from weave.api.text.formatting import align_columns

_OFFLINE = "offline or behind a revoked host"
_NOT_KEPT = "not listed in --keep"


class RevocationHostReport(TypedDict):
    """A host in the result of a revocation."""

    Name: str
    NickName: str


class RevocationReport(TypedDict):
    """The effect of a revocation on each known host."""

    Revoked: list[RevocationHostReport]
    Remaining: list[RevocationHostReport]
    """The hosts that receive the new password."""
    Offline: list[RevocationHostReport]
    """The hosts that are unreachable, or reachable only through a revoked host. They do not receive the password."""
    Excluded: NotRequired[list[RevocationHostReport]]
    """The hosts in `Offline` that `keep` omits. They may be connected."""
    Unconfirmed: list[RevocationHostReport]
    """The remaining hosts that have not confirmed the revocation in time."""
    Unreachable: NotRequired[list[RevocationHostReport]]
    """The offline hosts that rejoin by themselves if they issue a revocation on their side of a partition."""
    UnreachableClusters: NotRequired[list[str]]
    """The names of the joined clusters without a reachable host."""
    Awaited: NotRequired[list[RevocationHostReport]]
    """In a rotation, the unreachable hosts that receive the password on their return. They are not in `Offline`."""


class UnusedInvitation(TypedDict):
    """An invitation that is neither used nor expired."""

    id: str
    valid_s: int


def render_revocation(report: RevocationReport) -> str:
    """Render the effect of a revocation on each host as a table."""
    excluded = report.get("Excluded", ())
    offline = _OFFLINE if report["Revoked"] else "offline or behind an excluded host"
    effects = [
        *((host, "revoked") for host in report["Revoked"]),
        *(
            (host, "has not confirmed" if host in report["Unconfirmed"] else "gets the new password")
            for host in report["Remaining"]
        ),
        *((host, "offline: gets the new password on its return") for host in report.get("Awaited", ())),
        *(
            (host, f"{_NOT_KEPT if host in excluded else offline}: is refused until you give it the new password")
            for host in report["Offline"]
        ),
    ]
    rows = [("HOST", "PEER", "EFFECT"), *((host["NickName"] or "-", host["Name"], text) for host, text in effects)]
    clusters = (
        f"The cluster {name} is unreachable: its hosts accept the old password until you give them the new password."
        for name in report.get("UnreachableClusters", ())
    )
    return "\n".join([*align_columns(rows), *clusters, ""])


def render_invitations(invitations: Sequence[UnusedInvitation]) -> str:
    """Render the unused, unexpired invitations as a table."""
    if not invitations:
        return "this host has no open invitations\n"
    rows = [("ID", "EXPIRES IN"), *((row["id"], f"{row['valid_s']} s") for row in invitations)]
    return "\n".join([*align_columns(rows), ""])

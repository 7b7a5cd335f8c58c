"""The reasons for refusing a connection. Each has a wire code and an error message with advice for the operator.

`weave status connections` shows the message on both hosts. In a reason, "this end" is the host that refuses. The
refused host shows the reason from `swap_local_and_remote`, in which "this end" and "the other end" are swapped.

`weave status` imports this module, so it must not import `weave.wire`, which is slow to load.
"""

from enum import Enum

from weave.errors import RemoteError
from weave.model.connection_failures import ConnectionFailure, FailureCode

MAX_DETAIL_CHARACTERS = 160


class RefusalReason(Enum):
    """A reason to refuse a connection: its wire code, its cause, whether a retry can succeed, and its remedy."""

    OTHER = 0, "the other end refused for a reason unknown to this version", True, "upgrade this router"
    WRONG_PASSWORD = (
        1,
        "the two ends have different passwords",
        True,
        "give both the same (after `weave revoke`, the password that `weave password` prints on a remaining host)",
    )
    PASSWORD_MISSING_HERE = 2, "the other end has a password and this one has none", True, "start this router with it"
    PASSWORD_MISSING_THERE = (
        3,
        "this router has a password and the other end has none",
        True,
        "start the other with it",
    )
    VERSION_MISMATCH = 4, "the two ends have no protocol version in common", True, "upgrade the older one"
    SELF_CONNECTION = 5, "cannot connect to ourself: the address is our own", False
    # do not advise `weave reset`: it would give away address ranges that the other machine uses
    DUPLICATE_NAME = (
        6,
        "a peer with another key has this name already",
        True,
        "stop one of them and delete its state directory",
    )
    CLONED_IDENTITY = (
        7,
        "two machines have the same identity (a copied disk?)",
        True,
        "stop one of them and delete its state directory",
    )
    NOT_WEAVE = 8, "what is at the other end is not a weave router", True
    TIMEOUT = 9, "the handshake was not finished in time", True
    OVERSIZED = 10, "the other end sent an oversized handshake", True
    MALFORMED = 11, "the other end sent an invalid handshake", True
    TAMPERED = 12, "the handshake was altered in transit, or the other end is faulty", True
    IDENTITY_MISMATCH = 13, "the other end has the identity of another host", True
    REVOKED = 14, "the other end was revoked", True, "stop its router, and remove its address from all peer lists"
    PASSWORD_REPLACED = (
        15,
        "`weave revoke` has replaced the password",
        True,
        "run `weave password` on a remaining host, and restart the refused router with that password",
    )
    REVOKED_HERE = 16, "this host was revoked", True, 'to join it as a new host, follow "Revoke a host" in the guide'
    OTHER_NETWORK = (
        17,
        "the two ends belong to different networks",
        True,
        'correct the peer address, or follow "Two networks" in the troubleshooting guide',
    )
    ADDRESS_REUSED = 18, "the dialled address no longer belongs to a member of the network", False
    OTHER_CLUSTER = 20, "the two ends are in different clusters", True, "specify such a host with --cluster-peer"
    NO_CLUSTER = 21, "the dialled router has no --cluster-name", True, "upgrade that router and name its cluster"
    CLUSTER_CONFLICT = 22, "the clusters cannot be joined", True
    CLUSTER_LEFT = (
        23,
        "the cluster has left the network",
        True,
        "remove its hosts from --cluster-peer in the other clusters, or join it again with a new token; "
        "if it is a relay, `weave check` on the relay shows how to restore it",
    )
    JOIN_CANCELLED = 24, "the joining host has cancelled its request", True, "its token stays valid"
    NOT_A_MEMBER = (
        25,
        "the other end is not a node of this Kubernetes cluster",
        True,
        "a new node is admitted within seconds; any other host needs a cluster with a password",
    )
    NOT_A_MEMBER_HERE = (
        26,
        "this host is not a node of the other end's Kubernetes cluster",
        True,
        "a new node is admitted within seconds; any other host needs a cluster with a password",
    )

    def __init__(self, code: int, cause: str, retry: bool, remedy: str = "") -> None:
        self.code = code
        self.cause = cause
        self.remedy = remedy
        self.is_retryable = retry
        """Whether dialling the same address again may succeed."""

    @property
    def message(self) -> str:
        """Return the cause, followed by the remedy."""
        return str(self.to_failure())

    def to_failure(self, detail: str = "") -> ConnectionFailure:
        """Return the refusal as the failure of a connection. Its text is `message`, followed by `detail`."""
        failure_code, suffix = _FAILURE_CODES.get(self, FailureCode.OTHER), f" ({detail})" if detail else ""
        if self.remedy:
            return ConnectionFailure(self.cause, failure_code, self.remedy + suffix)
        return ConnectionFailure(self.cause + suffix, failure_code)

    @property
    def swap_local_and_remote(self) -> RefusalReason:
        """Return this refusal reason as the remote peer shows it, with the two ends of the connection swapped."""
        return _MIRRORED.get(self, self)

    @classmethod
    def from_code(cls, code: int) -> RefusalReason:
        """Return the reason with this code; unknown codes, from later versions, are `OTHER`."""
        return _BY_CODE.get(code, cls.OTHER)


Refusal = tuple[RefusalReason, str]
"""A reason to refuse a connection, and the detail text that both ends show."""
_BY_CODE = {reason.code: reason for reason in RefusalReason}
_FAILURE_CODES = {
    RefusalReason.CLONED_IDENTITY: FailureCode.CLONED,
    RefusalReason.REVOKED: FailureCode.REVOKED,
    RefusalReason.SELF_CONNECTION: FailureCode.SELF_CONNECTION,
    RefusalReason.TIMEOUT: FailureCode.TIMEOUT,
}
_MIRRORED = {
    RefusalReason.PASSWORD_MISSING_HERE: RefusalReason.PASSWORD_MISSING_THERE,
    RefusalReason.PASSWORD_MISSING_THERE: RefusalReason.PASSWORD_MISSING_HERE,
    RefusalReason.REVOKED: RefusalReason.REVOKED_HERE,
    RefusalReason.REVOKED_HERE: RefusalReason.REVOKED,
    RefusalReason.NOT_A_MEMBER: RefusalReason.NOT_A_MEMBER_HERE,
    RefusalReason.NOT_A_MEMBER_HERE: RefusalReason.NOT_A_MEMBER,
}


class HandshakeRefused(RemoteError):  # noqa: N818 - the name says what happened
    """Either peer refused the connection; send `reply` to the remote peer, then close the connection."""

    def __init__(self, reason: RefusalReason, detail: str = "", reply: bytes = b"") -> None:
        self.failure = reason.to_failure(detail)
        super().__init__(str(self.failure))
        self.reason = reason
        self.detail = detail
        self.reply = reply


def sanitize_text(text: str) -> str:
    """Return text that is safe in terminals and logs, with at most `MAX_DETAIL_CHARACTERS` characters."""
    return "".join(c if c.isprintable() else "?" for c in text[:MAX_DETAIL_CHARACTERS])

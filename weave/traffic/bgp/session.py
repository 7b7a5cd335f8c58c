"""The state machine of the session with one BGP neighbour. It advertises routes and ignores received routes.

A session lasts as long as its TCP connection. It does no I/O: the caller passes in the received bytes and the time, and
sends what `take_output` returns.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from ipaddress import IPv4Address
from math import inf

from weave.defaults import DEFAULT_BGP_HOLD_TIME_S
from weave.errors import RemoteError
from weave.model.addresses import IPAddress, IPNetwork
from weave.traffic.bgp.messages import (
    BgpError,
    MessageReader,
    MessageType,
    OpenMessage,
    PathAttributes,
    decode_open,
    encode_end_of_rib,
    encode_message,
    encode_notification,
    encode_open,
    encode_routes,
    encode_withdrawal,
)

OPEN_TIMEOUT_S = 30.0
"""How long to wait for the neighbour's OPEN."""
RESTART_S = 120
"""The graceful restart time: the neighbour retains this host's routes for this long after the session drops."""
KEEPALIVES = 3
"""The number of KEEPALIVE messages per hold time."""
_ERRORS = {
    (2, 2): ("the neighbour expects another AS number", "compare --bgp-as with its configuration"),
    (2, 5): ("the neighbour requires a password", "add `,password-file=FILE` to --bgp"),
    (2, 6): ("the neighbour rejects the hold time", "raise --bgp-hold-time, or lower the neighbour's minimum"),
    (2, 7): ("the neighbour requires a capability that weave lacks", "see its log, and make the capability optional"),
    (4, 0): ("the neighbour's hold timer expired", "check the load of this host and the path to the neighbour"),
    (6, 1): ("this host exceeds the neighbour's prefix limit", "raise the limit on the neighbour"),
    (6, 2): ("the session is shut down on the neighbour", "enable the session there"),
    (6, 3): ("this host was removed from the neighbour's configuration", "add this host again"),
    (6, 4): ("the neighbour reset the session", ""),
    (6, 5): ("the neighbour rejects the connection", "add this host to its configuration"),
    (6, 6): ("the neighbour's configuration has changed", ""),
    (6, 7): ("the neighbour already has a connection to this host", "stop any other BGP speaker on this host"),
    (6, 8): ("the neighbour is out of resources", "check its memory and CPU load"),
}
"""The cause and the fix for each NOTIFICATION code and subcode. The fix is empty if reconnecting is enough."""
_CODES = {
    1: "a bad message header",
    2: "a bad OPEN message",
    3: "a bad UPDATE message",
    4: "an expired hold timer",
    5: "an unexpected message",
    6: "a cease",
    7: "a bad ROUTE-REFRESH message",
}


def describe_notification(body: bytes) -> str:
    """Describe a received NOTIFICATION: the cause and the fix."""
    code = body[0]
    subcode = body[1]
    text = ""
    if code == 6 and subcode in (2, 4) and len(body) > 3:
        text = body[3 : 3 + body[2]].decode(errors="replace")
    cause, fix = _ERRORS.get((code, subcode)) or (
        f"the neighbour reports {_CODES.get(code, 'an error')} (code {code}/{subcode})",
        "see its log",
    )
    return "; ".join(filter(None, (f"{cause}: {text!r}" if text else cause, fix)))


class SessionState(Enum):
    """The session states of RFC 4271 that follow the TCP handshake."""

    OPEN_SENT = "OpenSent"
    OPEN_CONFIRM = "OpenConfirm"
    ESTABLISHED = "established"


@dataclass(frozen=True, slots=True)
class SessionConfig:
    """The configuration of one BGP session."""

    asn: int
    neighbour_asn: int
    router_id: IPv4Address
    next_hop_by_ip_version: Mapping[int, IPAddress]
    """This host's address in the neighbour's subnet, by IP version. Routes of other versions are not advertised."""
    hold_time_s: int = DEFAULT_BGP_HOLD_TIME_S
    """The hold time that this host offers. The session uses the lower of the two speakers' hold times."""


class Session:
    """One BGP session. After a `RemoteError`, `take_output` returns any pending NOTIFICATION."""

    def __init__(self, config: SessionConfig, routes: Iterable[IPNetwork], now: float, *, is_restarting: bool) -> None:
        self.state = SessionState.OPEN_SENT
        self.announced_prefixes: frozenset[IPNetwork] = frozenset()
        self.negotiated_ip_versions: frozenset[int] = frozenset()
        """The negotiated IP versions."""
        self.config = config
        self._desired_routes = frozenset(routes)
        self._reader = MessageReader()
        self._hold_time_s = float(config.hold_time_s)
        self._has_four_octet_as = True
        self._hold_deadline = now + OPEN_TIMEOUT_S
        self._next_keepalive_at = inf
        self._outgoing_messages = [
            encode_open(
                OpenMessage(
                    config.asn,
                    config.hold_time_s,
                    config.router_id,
                    frozenset(config.next_hop_by_ip_version),
                    has_route_refresh=True,
                    restart_time_s=RESTART_S,
                    is_restarting=is_restarting,
                )
            )
        ]

    def take_output(self) -> bytes:
        """Return the pending bytes to send to the neighbour."""
        data = b"".join(self._outgoing_messages)
        self._outgoing_messages.clear()
        return data

    def deadline(self) -> float:
        """Return the time at which the caller must next call `run_timers`."""
        return min(self._hold_deadline, self._next_keepalive_at)

    def run_timers(self, now: float) -> None:
        """Send a KEEPALIVE if one is due, and end the session if the hold timer has expired."""
        if now >= self._hold_deadline:
            self._outgoing_messages.append(encode_notification(4, 0))
            raise RemoteError(
                f"the neighbour has sent nothing for {self._hold_time_s:.0f} s; check that it is reachable"
                if self.state is SessionState.ESTABLISHED
                else "the neighbour accepts the connection but sends no OPEN; restart its BGP daemon"
            )
        if now >= self._next_keepalive_at:
            self._outgoing_messages.append(encode_message(MessageType.KEEPALIVE))
            self._next_keepalive_at = now + self._hold_time_s / KEEPALIVES

    def announce(self, routes: Iterable[IPNetwork]) -> None:
        """Replace the advertised routes."""
        self._desired_routes = frozenset(routes)
        if self.state is SessionState.ESTABLISHED:
            self._queue_route_updates()

    def receive(self, data: bytes, now: float) -> None:
        """Process bytes from the neighbour."""
        try:
            for kind, body in self._reader.feed(data):
                self._handle_message(kind, body, now)
                if self._hold_time_s:
                    self._hold_deadline = now + self._hold_time_s
        except BgpError as exc:
            self._outgoing_messages.append(exc.encoded_notification)
            raise

    def _handle_message(self, kind: MessageType, body: bytes, now: float) -> None:
        match self.state, kind:
            case _, MessageType.NOTIFICATION:
                raise RemoteError(describe_notification(body))
            case SessionState.OPEN_SENT, MessageType.OPEN:
                self._handle_open(decode_open(body), now)
            case SessionState.OPEN_CONFIRM, MessageType.KEEPALIVE:
                self.state = SessionState.ESTABLISHED
                self._queue_route_updates()
                self._outgoing_messages += [
                    encode_end_of_rib(version) for version in sorted(self.negotiated_ip_versions)
                ]
            case SessionState.ESTABLISHED, MessageType.ROUTE_REFRESH:
                self.announced_prefixes = frozenset()
                self._queue_route_updates()
            case SessionState.ESTABLISHED, MessageType.UPDATE | MessageType.KEEPALIVE:
                pass
            case _:
                raise BgpError(5, 0, f"the neighbour sent an unexpected {kind.name} in state {self.state.value}")

    def _handle_open(self, router: OpenMessage, now: float) -> None:
        if router.asn != self.config.neighbour_asn:
            raise BgpError(
                2,
                2,
                f"the neighbour has AS {router.asn}, but --bgp specifies {self.config.neighbour_asn}; "
                f"if AS {router.asn} is correct, write as={router.asn} in --bgp",
            )
        if router.router_id == self.config.router_id and router.asn == self.config.asn:
            raise BgpError(2, 3, f"the neighbour uses this host's router ID {router.router_id}; IDs must be unique")
        self.negotiated_ip_versions = router.ip_versions & self.config.next_hop_by_ip_version.keys()
        self._has_four_octet_as = router.has_four_octet_as
        self._hold_time_s = float(min(self.config.hold_time_s, router.hold_time_s))
        self._hold_deadline = self._next_keepalive_at = inf
        if self._hold_time_s:
            self._next_keepalive_at = now + self._hold_time_s / KEEPALIVES
        self.state = SessionState.OPEN_CONFIRM
        self._outgoing_messages.append(encode_message(MessageType.KEEPALIVE))

    def _queue_route_updates(self) -> None:
        """Send UPDATE messages for the difference between the advertised and the desired routes."""
        desired = frozenset(route for route in self._desired_routes if route.version in self.negotiated_ip_versions)
        for version in sorted(self.negotiated_ip_versions):
            withdrawn = sorted(route for route in self.announced_prefixes - desired if route.version == version)
            new = sorted(route for route in desired - self.announced_prefixes if route.version == version)
            self._outgoing_messages += encode_withdrawal(withdrawn, version)
            self._outgoing_messages += encode_routes(
                new,
                PathAttributes(
                    self.config.asn,
                    self.config.asn == self.config.neighbour_asn,
                    self.config.next_hop_by_ip_version[version],
                    self._has_four_octet_as,
                ),
            )
        self.announced_prefixes = desired

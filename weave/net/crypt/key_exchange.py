"""Negotiate tunnel keys between two peers, and rekey before the keys expire. No I/O.

    1 offer     from the initiator (the lower peer name); the responder installs its inbound keys
    2 accept    from the responder; the initiator installs the keys of both directions, and sends with them
    3 confirm   from the initiator; the responder installs its outbound keys, and sends with them
    4 done      from the responder; both ends remove the old keys after a grace period

An end sends with new keys only after the other end has installed them. It removes old keys only when no packet
encrypted with them can still arrive. So no packet is lost, even if messages are lost, delayed or duplicated. Only one
end initiates, so exchanges never cross; the other end requests an exchange with a `poke` message. An offer names the
sender's current epoch (generation of keys), and so replaces a lost `confirm`.

Each offer carries an increasing pair (incarnation, number), which prevents replays. The incarnation is the router's
start counter from its state file; the number counts the offers. If the initiator's state file was restored from a
backup, its pair is too low. The responder then replies with the highest pair it has seen, in an authenticated message
that is bound to the offer. The initiator continues above that pair.

Invariants: the keys of an epoch depend on ephemeral keys of both ends, so no key is used in two epochs, processes or
directions. An association is installed only once, when its epoch begins, so its counter cannot restart.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from math import inf
from random import Random

from weave.errors import RemoteError
from weave.model.names import PeerName
from weave.net.crypt import key_effects, keys, limits
from weave.net.crypt import key_messages as wire
from weave.net.crypt.key_effects import (
    Effect,
    KeyEpoch,
    LocalIdentity,
    PendingKeyExchange,
    PendingOffer,
    SendKeyExchangeMessage,
)
from weave.net.crypt.key_messages import KeyExchangeParameters, UnderlayAddressPair
from weave.netlink.tunnels.xfrm import SecurityAssociation
from weave.noise.handshake_state import HandshakeState, PskMismatchError
from weave.wire import WireError


class KeyExchange:
    """The local state of the key exchange with one peer."""

    def __init__(
        self,
        identity: LocalIdentity,
        peer: PeerName,
        static_key: bytes,
        *,
        rng: Random,
        entropy: Callable[[int], bytes],
        now: float,
    ) -> None:
        self.current_epoch: KeyEpoch | None = None
        self.failure_reason = ""
        """Why the last attempt failed, as shown to the operator."""
        self.rejected_message_count = 0
        self._identity = identity
        self._peer = peer
        self._remote_static_key = static_key
        self._rng = rng
        self._random_bytes = entropy
        self._is_initiator = identity.name < peer
        ends = (identity.name, peer) if self._is_initiator else (peer, identity.name)
        self._noise_prologue = wire.noise_prologue(*ends)
        self._underlay_ips: UnderlayAddressPair | None = None
        self._previous_epoch: KeyEpoch | None = None
        self._previous_epoch_expires_at = inf
        self._pending_offer: PendingOffer | None = None
        self._pending_exchange: PendingKeyExchange | None = None
        self._confirm_message: bytes | None = None
        self._confirm_sends_left = 0
        self._next_confirm_at = inf
        self._rekey_at = inf
        self._next_exchange_attempt_at = now
        self._backoff_s = limits.OFFER_RETRY_S
        self._sent_offer_sequence = (identity.incarnation, 0)
        """The incarnation and number of the latest offer sent.

        The incarnation may exceed the stored one if the state file was restored.
        """
        self._received_offer_sequence = (0, 0)
        """Incarnation and number of the latest offer received."""
        self._last_exchange_attempt_at = -inf
        self._effects: list[Effect] = []

    # -- requests ------------------------------------------------------------------------------------------------

    def set_underlay_ips(self, pair: UnderlayAddressPair | None, now: float) -> list[Effect]:
        """Set the local and remote underlay IPs for IPsec; None disables IPsec. SAs for the old IPs are removed."""
        if pair == self._underlay_ips:
            return []
        self._underlay_ips = pair
        for epoch in self.epochs():
            self._drop_epoch(epoch)
        if self.current_epoch is not None:
            self.current_epoch = replace(
                self.current_epoch, inbound_sa=None, outbound_sa=None, esp_unavailable_reason=""
            )
        self._previous_epoch = None
        self._pending_exchange = None
        if pair is not None:
            self._schedule_early_retry(now)
        return self._run_due_timers(now)

    def rekey(self, now: float) -> list[Effect]:
        """Rekey now, because the current keys have expired or are missing from the kernel."""
        self._rekey_at = min(self._rekey_at, now)
        self._schedule_early_retry(now)
        return self._run_due_timers(now)

    def set_identity(self, identity: LocalIdentity) -> None:
        """Set this host's keys for future key exchanges. An unanswered key offer is replaced by a new offer."""
        self._identity = identity
        self._pending_offer = None

    def retry_now(self, now: float) -> list[Effect]:
        """Retry the key exchange now, because the peer is reachable again."""
        if self._needs_rekey(now):
            self._schedule_early_retry(now)
        return self._run_due_timers(now)

    def close(self) -> list[Effect]:
        """Discard all keys that were negotiated with this peer; return the requests that remove their IPsec SAs."""
        for epoch in self.epochs():
            self._drop_epoch(epoch)
        self.current_epoch = self._previous_epoch = self._pending_exchange = None
        effects = self._effects
        self._effects = []
        return effects

    def epochs(self) -> list[KeyEpoch]:
        """Return the key epochs that are valid for inbound traffic, newest first."""
        pending = None if self._pending_exchange is None else self._pending_exchange.epoch
        return [epoch for epoch in (pending, self.current_epoch, self._previous_epoch) if epoch is not None]

    def installed_ipsec_sas(self) -> list[SecurityAssociation]:
        """Return the installed IPsec SAs. An unconfirmed key exchange has only an inbound SA."""
        held = [] if self._pending_exchange is None else [self._pending_exchange.epoch.inbound_sa]
        for epoch in filter(None, (self.current_epoch, self._previous_epoch)):
            held += [epoch.inbound_sa, epoch.outbound_sa]
        return [association for association in held if association is not None]

    # -- events -------------------------------------------------------------------------------------------------

    def deadline(self) -> float:
        """Return the time at which `tick` must run next."""
        attempt = max(self._next_exchange_attempt_at, self._rekey_at if self._has_all_needed_keys() else 0.0)
        return min(attempt, self._previous_epoch_expires_at, self._next_confirm_at)

    def tick(self, now: float) -> list[Effect]:
        """Run the timers that are due."""
        return self._run_due_timers(now)

    def handle_message(self, payload: bytes, now: float) -> list[Effect]:
        """Authenticate and process a key exchange message; count invalid messages."""
        try:
            message = wire.decode(payload)
            match message.kind:
                case wire.OFFER if not self._is_initiator:
                    self._on_offer(message, now)
                case wire.ACCEPT if self._is_initiator:
                    self._on_accept(message, now)
                case wire.STALE if self._is_initiator:
                    self._on_offer_rejected_as_stale(message, now)
                case wire.CONFIRM if not self._is_initiator:
                    self._on_confirm(message, now)
                case wire.DONE if self._is_initiator:
                    self._on_confirm_ack(message, now)
                case wire.POKE if self._is_initiator:
                    self._on_rekey_request(now)
        except PskMismatchError:
            self.failure_reason = "the peer uses a password that is not configured on this host"
        except RemoteError:
            self.rejected_message_count += 1
        return self._run_due_timers(now)

    def _on_offer(self, message: wire.KeyMessage, now: float) -> None:
        if self._pending_exchange is not None and self._pending_exchange.offer_message == message.body:
            self._effects.append(SendKeyExchangeMessage(self._pending_exchange.accept_message))
            return
        state = self._new_handshake(self._identity.password_keys)
        remote = wire.unpack_parameters(state.read_message(message.body))
        if state.remote_static != self._remote_static_key:
            raise WireError("key offer rejected: sent with the static key of another peer")
        if (remote.incarnation, remote.sequence) <= self._received_offer_sequence:
            floor = state.write_message(wire.pack_min_offer_sequence(self._received_offer_sequence))
            self._effects.append(SendKeyExchangeMessage(wire.encode(wire.STALE, message.id, floor)))
            raise WireError("stale key offer: replayed, or older than the latest offer")
        self._received_offer_sequence = remote.incarnation, remote.sequence
        if self._pending_exchange is not None and remote.current_epoch_id == self._pending_exchange.epoch.id:
            self._activate_pending_epoch(now)
        local = self._local_parameters(remote)
        answer = wire.encode(wire.ACCEPT, message.id, state.write_message(wire.pack_parameters(local)))
        epoch = self._derive_epoch(state, local, remote, self._identity.password_keys[0])
        if self._pending_exchange is not None:
            self._drop_epoch(self._pending_exchange.epoch)
        self._pending_exchange = PendingKeyExchange(epoch, message.body, answer)
        if epoch.inbound_sa is not None:
            self._effects.append(key_effects.AddIpsecSa(epoch.inbound_sa))
        self._effects.append(SendKeyExchangeMessage(answer))

    def _on_accept(self, message: wire.KeyMessage, now: float) -> None:
        offer = self._pending_offer
        if offer is None or message.id != offer.id:
            return
        self._pending_offer = None  # the handshake state is useless after an invalid message
        remote = wire.unpack_parameters(offer.noise_state.read_message(message.body))
        epoch = self._derive_epoch(
            offer.noise_state,
            offer.parameters,
            remote,
            self._identity.password_keys[offer.noise_state.active_psk_index],
        )
        if epoch.inbound_sa is not None:
            self._effects.append(key_effects.AddIpsecSa(epoch.inbound_sa))
        self._activate_epoch(epoch, now)
        confirm = wire.confirmation_mac(keys.confirmation_key(epoch.send_key), wire.CONFIRM, epoch.id)
        self._confirm_message = wire.encode(wire.CONFIRM, epoch.id, confirm)
        self._confirm_sends_left = limits.CONFIRM_ATTEMPTS
        self._next_confirm_at = now

    def _on_offer_rejected_as_stale(self, message: wire.KeyMessage, now: float) -> None:
        offer = self._pending_offer
        if offer is None or message.id != offer.id:
            return
        self._pending_offer = None
        self._sent_offer_sequence = max(
            self._sent_offer_sequence, wire.unpack_min_offer_sequence(offer.noise_state.read_message(message.body))
        )
        self._schedule_early_retry(now)

    def _on_confirm(self, message: wire.KeyMessage, now: float) -> None:
        pending = self._pending_exchange
        if pending is not None and message.id == pending.epoch.id:
            self._verify_confirmation_mac(pending.epoch, message)
            self._activate_pending_epoch(now)
        elif self.current_epoch is None or message.id != self.current_epoch.id:
            return
        assert self.current_epoch is not None
        self._verify_confirmation_mac(self.current_epoch, message)
        done = wire.confirmation_mac(keys.confirmation_key(self.current_epoch.send_key), wire.DONE, message.id)
        self._effects.append(SendKeyExchangeMessage(wire.encode(wire.DONE, message.id, done)))

    def _activate_pending_epoch(self, now: float) -> None:
        assert self._pending_exchange is not None
        epoch = self._pending_exchange.epoch
        self._pending_exchange = None
        self._activate_epoch(epoch, now)
        self._previous_epoch_expires_at = now + limits.GRACE_S

    def _on_confirm_ack(self, message: wire.KeyMessage, now: float) -> None:
        if self.current_epoch is None or message.id != self.current_epoch.id or self._confirm_message is None:
            return
        self._verify_confirmation_mac(self.current_epoch, message)
        self._confirm_message = None
        self._next_confirm_at = inf
        self._previous_epoch_expires_at = now + limits.GRACE_S

    def _on_rekey_request(self, now: float) -> None:
        if now - self._last_exchange_attempt_at >= limits.MIN_POKE_S:
            self._rekey_at = now
            self._schedule_early_retry(now)

    # -- work ---------------------------------------------------------------------------------------------------

    def _run_due_timers(self, now: float) -> list[Effect]:
        if self._previous_epoch is not None and self._previous_epoch_expires_at <= now:
            self._drop_epoch(self._previous_epoch)
            self._previous_epoch = None
        if self._previous_epoch is None:
            self._previous_epoch_expires_at = inf
        if self._next_confirm_at <= now:
            self._retransmit_confirm(now)
        if self._needs_rekey(now) and self._next_exchange_attempt_at <= now:
            self._start_exchange(now)
        effects = self._effects
        self._effects = []
        return effects

    def _retransmit_confirm(self, now: float) -> None:
        if not self._confirm_sends_left or self._confirm_message is None:
            self._confirm_message = None
            self._next_confirm_at = inf
            self._rekey_at = now
            return
        self._effects.append(SendKeyExchangeMessage(self._confirm_message))
        self._confirm_sends_left -= 1
        self._next_confirm_at = now + limits.CONFIRM_RETRY_S

    def _has_all_needed_keys(self) -> bool:
        """Return whether the current keys suffice until the next scheduled rekey.

        They suffice if IPsec is set up, was refused, or is not wanted. Without current keys, the result is False.
        """
        if self.current_epoch is None:
            return False
        return (
            self._underlay_ips is None
            or self.current_epoch.outbound_sa is not None
            or bool(self.current_epoch.esp_unavailable_reason)
        )

    def _needs_rekey(self, now: float) -> bool:
        return not self._has_all_needed_keys() or self._rekey_at <= now

    def _schedule_early_retry(self, now: float) -> None:
        self._next_exchange_attempt_at = max(now, self._last_exchange_attempt_at + limits.MIN_POKE_S)
        self._backoff_s = limits.OFFER_RETRY_S

    def _start_exchange(self, now: float) -> None:
        """Start a key exchange. The initiator sends a key offer; the responder asks the initiator to send one."""
        self._last_exchange_attempt_at = now
        self._next_exchange_attempt_at = now + self._backoff_s * self._rng.uniform(1.0, 1.25)
        self._backoff_s = min(2 * self._backoff_s, limits.MAX_OFFER_RETRY_S)
        if not self._is_initiator:
            self._effects.append(
                SendKeyExchangeMessage(wire.encode(wire.POKE, b"", bytes([self._underlay_ips is not None])))
            )
            return
        incarnation, number = self._sent_offer_sequence
        self._sent_offer_sequence = incarnation, number + 1
        terms = self._local_parameters(None)
        state = self._new_handshake(self._identity.password_keys)
        try:
            message = state.write_message(wire.pack_parameters(terms))
        except RemoteError as exc:
            # The peer's key is invalid. The mesh admits no such peer, but one peer must never stop the others.
            self.failure_reason = str(exc)
            return
        self._pending_offer = PendingOffer(state, message[: wire.ID_BYTES], terms)
        self._effects.append(SendKeyExchangeMessage(wire.encode(wire.OFFER, b"", message)))

    def _new_handshake(self, psks: Sequence[bytes]) -> HandshakeState:
        return HandshakeState(
            wire.PROTOCOL,
            initiator=self._is_initiator,
            prologue=self._noise_prologue,
            static=self._identity.static_key_pair,
            ephemeral=self._random_bytes(keys.KEY_BYTES),
            psks=psks,
            remote_static=self._remote_static_key if self._is_initiator else None,
        )

    def _local_parameters(self, remote: KeyExchangeParameters | None) -> KeyExchangeParameters:
        """Return the local IPsec parameters for a key offer, or for the reply to the peer's offer."""
        current = b"" if self.current_epoch is None else self.current_epoch.id
        local = KeyExchangeParameters(
            address_pair=self._underlay_ips,
            incarnation=self._sent_offer_sequence[0],
            sequence=self._sent_offer_sequence[1],
            current_epoch_id=current,
        )
        if self._underlay_ips is None:
            return replace(local, esp_unavailable_reason="the other end does not need IPsec now")
        if (
            remote is not None
            and remote.inbound_spi
            and not self._underlay_ips.matches_remote_view(remote.address_pair)
        ):
            return replace(
                local, esp_unavailable_reason="there is NAT between the two hosts, which ESP does not support"
            )
        return replace(local, inbound_spi=self._new_spi())

    def _new_spi(self) -> int:
        used = {epoch.inbound_sa.spi for epoch in self.epochs() if epoch.inbound_sa is not None}
        while True:
            spi = int.from_bytes(self._random_bytes(4))
            if spi >= limits.MIN_SPI and spi not in used:
                return spi

    def _derive_epoch(
        self, state: HandshakeState, local: KeyExchangeParameters, remote: KeyExchangeParameters, password_key: bytes
    ) -> KeyEpoch:
        send, receive = state.split_keys()
        inbound = outbound = None
        why = (
            remote.esp_unavailable_reason or local.esp_unavailable_reason
            if local.address_pair == self._underlay_ips
            else ""
        )
        if (
            local.inbound_spi
            and remote.inbound_spi
            and local.address_pair == self._underlay_ips
            and self._underlay_ips is not None
        ):
            if self._underlay_ips.matches_remote_view(remote.address_pair):
                inbound = SecurityAssociation(
                    self._underlay_ips.other,
                    self._underlay_ips.own,
                    local.inbound_spi,
                    keys.esp_key(receive, local.inbound_spi),
                )
                outbound = SecurityAssociation(
                    self._underlay_ips.own,
                    self._underlay_ips.other,
                    remote.inbound_spi,
                    keys.esp_key(send, remote.inbound_spi),
                )
            else:
                why = why or "the two hosts see each other at different addresses"
        return KeyEpoch(wire.epoch_id(state.handshake_hash), password_key, send, receive, inbound, outbound, why)

    def _activate_epoch(self, epoch: KeyEpoch, now: float) -> None:
        """Switch outbound traffic to the keys of a new epoch, and schedule the next rekey."""
        if self._previous_epoch is not None:
            self._drop_epoch(self._previous_epoch)
        self._previous_epoch = self.current_epoch
        self.current_epoch = epoch
        self._previous_epoch_expires_at = inf
        self._rekey_at = now + limits.REKEY_S * self._rng.uniform(1.0 - limits.REKEY_SPREAD, 1.0)
        self._backoff_s = limits.OFFER_RETRY_S
        self.failure_reason = ""
        if epoch.outbound_sa is not None:
            pair = UnderlayAddressPair(epoch.outbound_sa.source, epoch.outbound_sa.destination)
            self._effects += [
                key_effects.AddIpsecSa(epoch.outbound_sa),
                key_effects.ActivateOutboundSa(pair, epoch.outbound_sa.spi),
            ]
        self._effects.append(key_effects.ActivateKeyEpoch(epoch))

    def _drop_epoch(self, epoch: KeyEpoch) -> None:
        self._effects += [
            key_effects.RemoveIpsecSa(association)
            for association in (epoch.outbound_sa, epoch.inbound_sa)
            if association is not None
        ]

    def _verify_confirmation_mac(self, epoch: KeyEpoch, message: wire.KeyMessage) -> None:
        if not wire.has_valid_mac(keys.confirmation_key(epoch.receive_key), message):
            raise WireError("key confirmation is not authentic: invalid message authentication code")

"""What other peers say about the keys of links, and what arrives at the port for probes.

Input: one byte of mode, the rest. Mode 0: a message to the initiating end of a pact, 1: to the answering one, each with
an agreement behind it; 2: sealed terms; 3: a probe; 4: features; 5: a probe of plain VXLAN. Allowed: a value,
`WireError`; an end counts what it refuses and never raises.
"""

from ipaddress import ip_address
from random import Random

from weave.model.names import PeerName
from weave.net.crypt import key_messages, probe_messages
from weave.net.crypt.candidates import read_features
from weave.net.crypt.key_effects import LocalIdentity, SendKeyExchangeMessage
from weave.net.crypt.key_exchange import KeyExchange
from weave.net.crypt.key_messages import KeyExchangeParameters, UnderlayAddressPair
from weave.net.crypt.probe_messages import TunnelProbe
from weave.net.vxlan_probe import probe
from weave.noise.keys import KeyPair
from weave.wire import WireError, pack, unpack

LOW, HIGH = PeerName("02:00:00:00:00:01"), PeerName("02:00:00:00:00:02")
_STATIC = {LOW: KeyPair.from_private(b"\1" * 32), HIGH: KeyPair.from_private(b"\2" * 32)}
_VXLAN_BYTES = 8
_PAIR = UnderlayAddressPair(ip_address("192.0.2.1"), ip_address("192.0.2.2"))


def _end(name: PeerName, other: PeerName, pair: UnderlayAddressPair) -> KeyExchange:
    rng = Random(1)
    key_exchange = KeyExchange(
        LocalIdentity(name, _STATIC[name], 1, (b"p" * 32,)),
        other,
        _STATIC[other].public,
        rng=rng,
        entropy=rng.randbytes,
        now=0.0,
    )
    key_exchange.set_underlay_ips(pair, 0.0)
    return key_exchange


def _conversation() -> tuple[dict[PeerName, KeyExchange], list[tuple[PeerName, bytes]]]:
    """Return both ends after a key agreement, and the messages sent: receiver and payload."""
    ends = {LOW: _end(LOW, HIGH, _PAIR), HIGH: _end(HIGH, LOW, UnderlayAddressPair(_PAIR.other, _PAIR.own))}
    messages: list[tuple[PeerName, bytes]] = []
    queue = [(HIGH, effect.payload) for effect in ends[LOW].rekey(2.0) if isinstance(effect, SendKeyExchangeMessage)]
    while queue:
        name, payload = queue.pop(0)
        messages.append((name, payload))
        other = LOW if name == HIGH else HIGH
        queue += [
            (other, effect.payload)
            for effect in ends[name].handle_message(payload, 2.0)
            if isinstance(effect, SendKeyExchangeMessage)
        ]
    return ends, messages


ENDS, SENT = _conversation()
_FLOOR = key_messages.pack_min_offer_sequence((9, 120))


def target(data: bytes) -> None:
    if not data:
        return
    mode, body = data[0] % 6, data[1:]
    try:
        match mode:
            case 0 | 1:
                ENDS[(LOW, HIGH)[mode]].handle_message(body, 2.0)
            case 2:
                (key_messages.unpack_min_offer_sequence if body[:1] == _FLOOR[:1] else key_messages.unpack_parameters)(
                    body
                )
            case 3:
                reported = probe_messages.decode(body)
                assert probe_messages.decode(probe_messages.encode(reported, b"k" * 32)) == reported
            case 5:
                name, found = probe.decode(body)
                frame = probe.encode(found, LOW, name, vni=1)[_VXLAN_BYTES:]
                assert probe.decode(frame) == (name, found)
            case _:
                value = unpack(body)
                read_features(value if isinstance(value, dict) else {})
    except WireError:
        return


SEEDS: list[bytes] = [
    *(bytes([name == HIGH]) + payload for name, payload in SENT),
    b"\2" + key_messages.pack_parameters(KeyExchangeParameters(256, _PAIR, 1, 1, b"e" * 8)),
    b"\2" + _FLOOR,
    b"\3" + probe_messages.encode(TunnelProbe(1, 2, True, b"e" * 8, b"t" * 8), b"k" * 32),
    b"\5" + probe.encode(probe.VxlanProbe(1, True, b"t" * 8), LOW, HIGH, vni=1)[_VXLAN_BYTES:],
    b"\4" + pack({"wg": b"k" * 32, "wgp": 6785, "esp": [4, 6]}),
]

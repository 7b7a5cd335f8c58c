"""Parse the BGP options."""

from collections.abc import Callable
from dataclasses import dataclass, field

from weave.defaults import MAX_PORT
from weave.errors import LocalError
from weave.model.addresses import IPAddress, parse_address
from weave.model.durations import parse_duration

PORT = 179
MAX_ASN = (1 << 32) - 2
"""The highest usable AS number. The last AS number is reserved (RFC 7300)."""
MAX_PASSWORD = 80
"""The longest key of TCP-MD5 that Linux accepts."""
MIN_HOLD_TIME_S = 3
MAX_HOLD_TIME_S = (1 << 16) - 1
"""The limits of RFC 4271. Its value 0, which would keep a failed host's routes for ever, is not accepted."""
EXAMPLE = "192.168.1.1,as=64512"


@dataclass(frozen=True, slots=True)
class BgpPeerConfig:
    """One configured BGP peer."""

    address: IPAddress
    asn: int
    port: int = PORT
    password: str = field(default="", repr=False)


def parse_bgp_peer(text: str, read_password: Callable[[str], str]) -> BgpPeerConfig:
    """Parse a BGP peer, such as `192.168.1.1,as=64512,port=179,password-file=FILE`."""
    address, *rest = (word.strip() for word in text.split(","))
    values: dict[str, str] = {}
    for word in rest:
        key, equals, value = word.partition("=")
        if key not in ("as", "port", "password-file") or not equals or key in values:
            raise LocalError(f"--bgp {text}: {word!r} is not as=N, port=N or password-file=FILE; example: {EXAMPLE}")
        values[key] = value
    if "as" not in values:
        raise LocalError(f"--bgp {text} lacks the AS number of the BGP peer; write it like {EXAMPLE}")
    password = read_password(values["password-file"]) if "password-file" in values else ""
    if len(password.encode()) > MAX_PASSWORD:
        raise LocalError(f"the password for {address} has more than {MAX_PASSWORD} bytes, the limit of TCP-MD5")
    return BgpPeerConfig(
        parse_address(address),
        parse_asn(values["as"], "--bgp"),
        _parse_number(values.get("port", str(PORT)), MAX_PORT, "port of --bgp"),
        password,
    )


def parse_asn(text: str, option: str) -> int:
    """Parse an AS number in asplain (`64512`) or asdot (`1.10`) notation."""
    high, dot, low = text.partition(".")
    if dot and all(part.isascii() and part.isdecimal() and int(part) < 1 << 16 for part in (high, low)):
        text = str((int(high) << 16) + int(low))
    return _parse_number(text, MAX_ASN, f"AS number of {option}")


def parse_hold_time(text: str) -> int:
    """Parse `--bgp-hold-time` into seconds."""
    return parse_duration(text, "--bgp-hold-time", minimum_s=MIN_HOLD_TIME_S, maximum_s=MAX_HOLD_TIME_S)


def _parse_number(text: str, maximum: int, subject: str) -> int:
    if not (text.isascii() and text.isdecimal() and len(text) <= 10 and 1 <= int(text) <= maximum):
        raise LocalError(f"the {subject} should be from 1 to {maximum}, not {text!r}")
    return int(text)

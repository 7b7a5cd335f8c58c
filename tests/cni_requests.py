"""Encode a request as the CNI executables do."""

from weave.cni.request import RawCniRequest


def encode_request(request: RawCniRequest) -> bytes:
    """Return the bytes that `decode_request` reads as this request."""
    variables = (f"{name}={value}\0".encode() for name, value in sorted(request.environment.items()))
    return b"".join(variables) + b"\0" + request.stdin

"""Encode a request as the CNI executables do."""

from weave.cni.request import RawCniRequest

CONTAINERD_BANDWIDTH = {"IngressRate": 1000000, "IngressBurst": 4294967295, "EgressRate": 0, "EgressBurst": 0}
"""`runtimeConfig.bandwidth` as containerd 1.6.20 sent it for the annotation `kubernetes.io/ingress-bandwidth: 1M`."""


def encode_request(request: RawCniRequest) -> bytes:
    """Return the bytes that `decode_request` reads as this request."""
    variables = (f"{name}={value}\0".encode() for name, value in sorted(request.environment.items()))
    return b"".join(variables) + b"\0" + request.stdin

"""Build the call of a CNI plugin."""

import json
from typing import Any

from weave.cni.request import CniCall, RawCniRequest, parse_cni_call

ENVIRONMENT = {
    "CNI_COMMAND": "ADD",
    "CNI_CONTAINERID": "c0ffee",
    "CNI_NETNS": "/run/netns/a",
    "CNI_IFNAME": "eth0",
    "CNI_PATH": "/opt/cni/bin:/usr/lib/cni",
}
CONF = {"cniVersion": "1.1.0", "name": "pods", "type": "weave-net"}


def call(conf: Any = None, **changes: str | None) -> CniCall:
    environment = {name: value for name, value in {**ENVIRONMENT, **changes}.items() if value is not None}
    stdin = conf if isinstance(conf, bytes) else json.dumps({**CONF, **(conf or {})}).encode()
    return parse_cni_call(RawCniRequest(environment, stdin))

"""Parse the annotations that configure a pod's interface on the weave network. No I/O.

    weave.network/subnet: 10.40.0.0/24           on a pod, or on a namespace for all its pods
    weave.network/bandwidth: 100M                likewise; 100M,10M sets ingress and egress separately
    weave.network/egress: 192.168.1.60           likewise; the pod's egress IP
    weave.network/addresses: 10.40.0.9           on a pod only

The parsed settings are merged into the pod's CNI configuration, as if the container runtime had passed them.
"""

import re
from collections.abc import Mapping

from weave.api.traffic.egress import LABEL as EGRESS
from weave.api.traffic.egress import encode_egress_label
from weave.cni.netconf import default_burst_bits
from weave.errors import LocalError
from weave.kube.resource import as_mapping, as_text, metadata
from weave.model.addresses import parse_address, parse_ip_interface, parse_network

SUBNET = "weave.network/subnet"
BANDWIDTH = "weave.network/bandwidth"
ADDRESSES = "weave.network/addresses"
_RATE = re.compile(r"([0-9]{1,15})(|k|M|G|T|Ki|Mi|Gi|Ti)")
_UNITS: Mapping[str, int] = {
    "": 1,
    **{unit: 1000**power for power, unit in enumerate("kMGT", 1)},
    **{f"{unit}i": 1024**power for power, unit in enumerate("KMGT", 1)},
}


def annotations_to_cni_config(pod: object, namespace: object) -> Mapping[str, object]:
    """Translate the `weave.network/` annotations of a pod and its namespace to CNI configuration keys.

    Raise `LocalError` if an annotation is invalid.
    """
    own, common = (as_mapping(metadata(source).get("annotations")) for source in (pod, namespace))
    given = {key: as_text(own.get(key)) or as_text(common.get(key)) for key in (SUBNET, BANDWIDTH, EGRESS)}
    given[ADDRESSES] = as_text(own.get(ADDRESSES))
    configuration: dict[str, object] = {}
    runtime: dict[str, object] = {}
    args: dict[str, object] = {}
    for key, target, name, read in (
        (SUBNET, configuration, "ipam", _parse_subnets),
        (BANDWIDTH, runtime, "bandwidth", _parse_bandwidth),
        (ADDRESSES, runtime, "ips", _parse_addresses),
        (EGRESS, args, "labels", _parse_egress_labels),
    ):
        values = [value.strip() for value in given[key].split(",") if value.strip()]
        try:
            if values:
                target[name] = read(values)
        except LocalError as exc:
            raise LocalError(f"cannot apply the annotation {key}: {exc}") from exc
    return {
        **configuration,
        **({"runtimeConfig": runtime} if runtime else {}),
        **({"args": {"cni": args}} if args else {}),
    }


def _parse_subnets(values: list[str]) -> dict[str, str]:
    networks = [parse_network(value) for value in values]
    if len({network.version for network in networks}) < len(networks):
        raise LocalError("only one subnet per IP family is allowed")
    return {"subnet" if number == 0 else "subnet6": str(network) for number, network in enumerate(networks)}


def _parse_addresses(values: list[str]) -> list[str]:
    return [str(parse_ip_interface(value) if "/" in value else parse_address(value)) for value in values]


def _parse_egress_labels(values: list[str]) -> list[dict[str, str]]:
    return [{"key": EGRESS, "value": encode_egress_label(",".join(values))}]


def _parse_bandwidth(values: list[str]) -> dict[str, int]:
    if len(values) > 2:
        raise LocalError(f"{len(values)} rates were given; write one for both directions, or two: INGRESS,EGRESS")
    rates = [_parse_rate(value) for value in values]
    return {
        f"{direction}{part}": value
        for direction, rate in zip(("ingress", "egress"), (rates * 2)[:2], strict=True)
        for part, value in (("Rate", rate), ("Burst", default_burst_bits(rate)))
    }


def _parse_rate(value: str) -> int:
    match = _RATE.fullmatch(value)
    if match is None or not int(match[1]):
        raise LocalError(f"{value!r} is not a rate; write it in bits per second, such as 100M")
    return int(match[1]) * _UNITS[match[2]]

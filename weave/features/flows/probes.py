"""Recognise the probes of `weave check` among the denied flows. No I/O.

Any container can send with the TTL of a probe, so that TTL proves nothing. It only makes weave-npc report the denial
separately, with the probe id: the source port, or the identifier of an echo request. The denial counts as a probe
if a router confirms that it has sent that probe at that time, or if the client's router cannot refute that, because it
does not answer or its log starts later. All others stay ordinary denials.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from typing import NamedTuple

from weave.api.diagnosis.findings import ContainerRef
from weave.api.monitoring.flows import FlowQuery, FlowReport
from weave.api.text.hosts import EXPOSE
from weave.api.text.ids import SHORT_CHARACTERS

MAX_PROBES = 500
"""The number of probes that a router reports, in about a quarter of a mesh message."""
MAX_LOGGED_PROBES = 4 * MAX_PROBES
"""The log also has the probes that still wait for their reply."""
MAX_AGE_DIFFERENCE_S = 8.0
"""A probe is retransmitted for up to 3.5 s, and the hosts reply to a query within 3 s."""
_SENT_BY = "from "
"""Precedes the end of the sender's ID. The IDs of named network namespaces begin alike."""


class Probe(NamedTuple):
    """Identifies a probe."""

    protocol: str
    probe_id: int
    destination: str
    """A container's IP, or else the result of `any_destination_of`."""
    port: int


def any_destination_of(sender: ContainerRef | None) -> str:
    """Return `Probe.destination` for a probe that DNAT may send anywhere. Without `sender`, the host sends it."""
    return "" if sender is None else _SENT_BY + sender.container_id[-SHORT_CHARACTERS:]


AgedProbe = tuple[Probe, float]
"""A probe, and the seconds since it was sent."""
LOG_START = Probe("", 0, "", 0)
"""The first entry of a new log. A log is complete from its oldest entry on."""


class ProbeLog:
    """The latest probes that this router has sent, and that have got no reply."""

    def __init__(self) -> None:
        self._sent_at: dict[Probe, float] = {}

    def add(self, probe: Probe, now: float) -> None:
        """Record a probe. Call this before sending it, so that its denial never appears unconfirmed."""
        self.discard(probe)
        self._sent_at[probe] = now
        if len(self._sent_at) > MAX_LOGGED_PROBES:
            self.discard(next(iter(self._sent_at)))

    def discard(self, probe: Probe) -> None:
        """Forget a probe, such as one that was answered and so not denied."""
        self._sent_at.pop(probe, None)

    def list_recent(self, now: float, since_s: float) -> list[AgedProbe]:
        """Return the oldest entry, and the probes that may have been denied in the last `since_s` seconds."""
        aged = [(probe, now - sent_at) for probe, sent_at in self._sent_at.items()][-MAX_PROBES:]
        return aged[:1] + [(probe, age_s) for probe, age_s in aged[1:] if age_s <= since_s + MAX_AGE_DIFFERENCE_S]


def mark_probes(flows: Iterable[FlowReport], probes_by_host: Mapping[str, Sequence[AgedProbe]]) -> list[FlowReport]:
    """Replace each `ProbeID` by `Probe` unless the logs refute the claim. Then merge the denials that are alike."""
    probes_by_id: dict[tuple[str, int], list[AgedProbe]] = defaultdict(list)
    logged_s = {host: max(age_s for _, age_s in probes) for host, probes in probes_by_host.items() if probes}
    for probe, age_s in chain.from_iterable(probes_by_host.values()):
        probes_by_id[probe.protocol, probe.probe_id].append((probe, age_s))
    allowed = []
    denials: dict[tuple[object, ...], FlowReport] = {}
    for reported in sorted(flows, key=lambda flow: flow["SecondsAgo"]):
        if reported["Verdict"] == "allowed":
            allowed.append(reported)
            continue
        flow = reported.copy()
        host = flow["From"]["NickName"]
        is_before_log = "ProbeID" in flow and host != "" and flow["SecondsAgo"] > logged_s.get(host, -1)
        candidates = probes_by_id[flow["Protocol"].removesuffix("v6"), flow.pop("ProbeID", -1)]
        if is_before_log or any(_is_denial_of(flow, probe, age_s) for probe, age_s in candidates):
            flow["Probe"] = True
        endpoints = (*flow["From"].values(), *flow["To"].values())
        key = (*endpoints, flow["Protocol"], flow["Port"], flow["Policy"], flow["Host"], "Probe" in flow)
        if (newest := denials.setdefault(key, flow)) is not flow:
            newest["Connections"] += flow["Connections"]
    return [*allowed, *denials.values()]


def _is_denial_of(flow: FlowReport, probe: Probe, age_s: float) -> bool:
    if abs(flow["SecondsAgo"] - age_s) > MAX_AGE_DIFFERENCE_S:
        return False
    if not probe.destination or probe.destination.startswith(_SENT_BY):
        client = flow["From"]["ContainerID"]  # a host masquerades the probes to a published port
        return client in ("", EXPOSE) or probe.destination == _SENT_BY + client[-SHORT_CHARACTERS:]
    # A container can observe the probes that are sent from its namespace, and reuse their ids for other servers.
    port = f"{probe.protocol}/{probe.port}" if probe.protocol in ("tcp", "udp") and probe.port else ""
    return FlowQuery(destination=probe.destination, port=port).matches(flow)

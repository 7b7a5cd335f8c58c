"""Compare the settings that must be the same on all hosts. No I/O."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from weave.api.check import FindingReport, finding
from weave.api.trace import BROKEN


@dataclass(frozen=True, slots=True)
class SharedSettings:
    """The settings of one router that `weave check` compares between hosts."""

    vxlan_port: int
    dns_domain: str
    """The domain of weave DNS; empty if DNS is disabled."""
    macs: tuple[str, ...] = ()
    """The MACs of the underlay interfaces."""


def mismatch_findings(host: str, local: SharedSettings,
                      others: Mapping[str, SharedSettings | None]) -> Iterator[FindingReport]:
    """Yield a finding for each setting that differs between this host and `others`.

    A host whose router is too old to report its settings has the value None in `others`, and is skipped.
    """
    for name, remote in others.items():
        if remote is None:
            continue
        if remote.vxlan_port != local.vxlan_port:
            yield finding(BROKEN, "underlay", name, f"{name} uses UDP {remote.vxlan_port} for VXLAN, but {host} uses "
                          f"UDP {local.vxlan_port}, so their traffic uses the slower sleeve tunnel or is lost",
                          f"start both routers with the same --vxlan-port, such as {local.vxlan_port}", other=host)
        if remote.dns_domain and local.dns_domain and remote.dns_domain != local.dns_domain:
            yield finding(BROKEN, "names", name, f"{name} uses the DNS domain {remote.dns_domain.rstrip('.')}, but "
                          f"{host} uses {local.dns_domain.rstrip('.')}, so they cannot resolve each other's containers",
                          "start both routers with the same --dns-domain", other=host)

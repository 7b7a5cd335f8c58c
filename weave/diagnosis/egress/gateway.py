"""The gateway's side of an egress probe. The gateway is the owner of the egress IP, or the host of `--via`.

The table `weave_egress` records the source that a probe has after SNAT, and drops the probe.

    operation  message   keys
    uplink     request   "f": the client's IP
               response  "r": false if the host has no default route; "t": an external IP on its LAN, or nil
    snat       request   "f": the client's IP; "m": the source ports of the probes
               response  "t": the source of the probes after SNAT, or nil; "b": true if the host has that IP
"""

import errno
from collections import Counter
from collections.abc import Collection, Mapping

import trio

from weave.controllers.rpc import Body
from weave.defaults import MAX_PORT
from weave.diagnosis.findings.hosts.host import hosts_by_underlay_ip, local_underlay_ips
from weave.diagnosis.gather import interfaces, kernel
from weave.diagnosis.paths.capture import MAX_MARKS
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import egress_ip_of, endpoint_at
from weave.diagnosis.trace.messages import decode_address
from weave.model.addresses import IPAddress, ip_address
from weave.nft.hooks import EGRESS
from weave.nft.kernel import host_nftables
from weave.nft.rules.egress_probes import DESTINATIONS, SETS, parse_record
from weave.wire import Plain, expect_int, expect_list


async def handle_gateway_request(status: RouterStatus, request: Body) -> Mapping[str, Plain]:
    """Respond to the router of an egress client, which may be this router."""
    client = decode_address(request.get("f"))
    if request.get("o") == "uplink":
        neighbour = await trio.to_thread.run_sync(_choose_lan_address, status, client)
        return {"r": has_default_route(client.version), "t": None if neighbour is None else neighbour.packed}
    ports = expect_list(request.get("m"), "ports", max_len=MAX_MARKS)
    source = read_snat_source(client.version, [expect_int(port, "a port", high=MAX_PORT) for port in ports])
    return {} if source is None else {"t": source.packed, "b": kernel.find_route(source).device == "lo"}


def has_default_route(version: int) -> bool:
    """Return whether any route of this host covers the destination of the probes, even a blackhole route."""
    return kernel.find_route(ip_address(DESTINATIONS[version])).errno != errno.ENETUNREACH


def read_snat_source(version: int, ports: Collection[int]) -> IPAddress | None:
    """Return the source with which probes would have left this host. One port may also be that of another probe."""
    records = map(parse_record, host_nftables().element_keys(EGRESS, SETS[version]))
    sources = Counter(source for source, port in records if port in ports)
    return ip_address(sources.most_common(1)[0][0]) if sources else None


def _choose_lan_address(status: RouterStatus, client: IPAddress) -> IPAddress | None:
    """Return an address on the LAN of the client's rule to which egress rules apply. Blocking."""
    rule = egress_ip_of(status, endpoint_at(status, client))
    if rule is None:
        return None
    sources = [*local_underlay_ips(status).values()] if rule.via_host else [rule.address]
    local = [address for address in interfaces.read_host_addresses() if address.version == client.version]
    exempt = {*hosts_by_underlay_ip(status), *status.vip_owners, *(address.ip for address in local)}
    subnets = [address.network for address in local if any(source in address.network for source in sources)]
    middles = (subnet[subnet.num_addresses // 2] for subnet in subnets)
    return next((address for address in middles if address not in exempt), None)

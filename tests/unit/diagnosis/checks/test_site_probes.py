"""With many sites, plain `weave check` probes only the paths that the visits leave open."""

from types import SimpleNamespace
from typing import Any

import pytest
import trio

from tests.unit.api.fake import ME, YOU, report
from tests.unit.diagnosis.hosts import HOST1
from weave.diagnosis.checks.site_probes import Visits, observe_sites
from weave.diagnosis.observations import IngressProbe
from weave.diagnosis.status import parse_status
from weave.errors import EnvironmentFailure
from weave.model.addresses import ip_address

PROXY = "10.32.0.9"
BACKENDS = [f"10.40.0.{number}" for number in range(1, 41)]


def status_with_sites() -> Any:
    built: Any = report()
    row = {"Interface": "ethwe", "MAC": "02:00:00:00:00:01", "Labels": {}}
    built["Endpoints"] = [
        {**row, "Peer": peer, "NickName": host, "Local": peer == ME, "ContainerID": ip, "Addresses": [f"{ip}/12"]}
        for peer, host, ip in [(ME, "h1", PROXY), *((YOU, "h2", ip) for ip in BACKENDS)]
    ]
    backend = {"NickName": "h2", "Port": "tcp/80", "ProxyAddresses": [PROXY], "State": "up"}
    built["Sites"] = [
        {"Name": ip, "Backends": [{**backend, "Container": ip, "ContainerID": ip, "Address": ip}]} for ip in BACKENDS
    ]
    return parse_status(built)


@pytest.mark.parametrize(
    ("answering", "visit_s", "expected"),
    [
        pytest.param(BACKENDS, 1, BACKENDS[:1], id="one path for the pair of hosts"),
        pytest.param(BACKENDS[:-1], 1, [BACKENDS[0], BACKENDS[-1]], id="a backend has not answered"),
        pytest.param([], 1, BACKENDS, id="the router of the proxy names no backends"),
        pytest.param(BACKENDS[:-1], 15, BACKENDS, id="a visit hangs"),
    ],
)
async def test_a_visit_replaces_the_path_to_its_backend(
    answering: list[str], visit_s: float, expected: list[str], autojump_clock: object
) -> None:
    probed, visits = [], Visits()

    async def probe_and_trace(_src: Any, dst: Any, *_flows: Any) -> None:
        probed.append(str(dst.address))
        raise EnvironmentFailure("not sent")

    async def visit() -> None:
        await trio.sleep(visit_s)
        visits.finish([IngressProbe(HOST1, ip, "e/t", answering_backends=[(ip_address(ip), 80)]) for ip in answering])

    checker: Any = SimpleNamespace(probe_and_trace=probe_and_trace, is_starting=None)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(visit)
        sites = await observe_sites(status_with_sites(), checker, checker, visits)
    assert sorted(probed) == sorted(expected)
    assert not any(finding.code == "site-not-probed" for site in sites for finding in site.findings)

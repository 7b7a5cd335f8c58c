"""Prometheus metrics on port 6782 of every host, reachable only from that host."""

from collections.abc import Mapping
from pathlib import Path

from tests.lab.stock import mtu_with_password
from tests.lab.world import LAB, World
from tests.scripts import read_script

pytestmark = LAB
GET = read_script("http/get_local_status")
KNOCK = read_script("tcp/connect_status_port")


def scrape(shared: World, host: str) -> Mapping[str, float]:
    head, _, body = shared.python(host, GET, "/metrics").partition("\n")
    assert head.startswith("200 text/plain; version=0.0.4")
    samples = [line.rpartition(" ") for line in body.splitlines() if not line.startswith("#")]
    return {name: float(value) for name, _, value in samples}


def test_metrics_are_present_and_correct(shared: World) -> None:
    with shared.containers("h1", "m1", "m2"), shared.containers("h2", "m3"):
        shared.agreed("h1", "h2", "h3")
        seen, ipam = scrape(shared, "h1"), shared.report("h1")["IPAM"]
        assert seen['weave_connections{encryption="",state="established",type="vxlan"}'] == 2
        assert (seen['weave_peers{reachable="true"}'], seen['weave_peers{reachable="false"}']) == (3, 0)
        assert seen["weave_ready"] == 1
        assert seen['weave_ips{state="local-used"}'] == ipam["ActiveIPs"] == 3, "two containers and the bridge"
        assert seen["weave_max_ips"] == ipam["RangeNumIPs"] == 1 << 20
        assert seen["weave_ipam_unreachable_count"] == 0
        assert seen["weave_dns_entries"] == 2
        assert seen["weave_dns_entries_cluster"] == 3
        assert seen['weave_links{mode="vxlan"}'] == 2
        assert seen['weave_endpoints{origin="local"}'] == 3
        assert seen["weave_bridge_mtu_bytes"] == mtu_with_password()
        assert seen["process_resident_memory_bytes"] < 128 << 20
    shared.until(
        lambda: scrape(shared, "h2")["weave_dns_entries_cluster"],
        lambda count: count == 0,
        "names of containers that are gone are counted",
    )


def test_the_reference_documents_every_metric_of_a_running_router(shared: World) -> None:
    reference = (Path(__file__).parents[3] / "docs" / "reference" / "metrics.md").read_text()
    lines = shared.python("h1", GET, "/metrics").splitlines()
    names = {line.split()[2] for line in lines if line.startswith("# TYPE weave_")}
    dns_counters = {name for name in names if name.startswith("weave_dns_") and name.endswith("_total")}  # one row
    assert "weave_reconcile_failing" in names
    assert sorted(name for name in names - dns_counters if f"`{name}`" not in reference) == []


def test_counters_are_monotonic(shared: World) -> None:
    first = scrape(shared, "h3")
    shared.inside("h3", "weave", "status")
    later = scrape(shared, "h3")
    fell = [
        name
        for name, value in first.items()
        if name.partition("{")[0].endswith(("_total", "_count", "_bucket")) and later.get(name, value) < value
    ]
    assert fell == []


def test_the_metrics_port_serves_reports_only_with_the_token_and_is_read_only(shared: World) -> None:
    def curl(path: str, *options: str) -> str:
        return shared.inside("h1", "curl", "-sS", "--noproxy", "*", *options, f"http://127.0.0.1:6782{path}")

    token = shared.weave("h1", "ui", "--no-browser").split()[0].partition("#token=")[2]
    assert curl("/status", "-H", "Accept: application/json") == "ready\n"
    assert "this needs the token" in curl("/report")
    assert '"NickName":"h1"' in curl("/report", "--oauth2-bearer", token).replace(" ", "")
    assert "unknown path" in curl("/stop", "-X", "POST", "--oauth2-bearer", token)
    assert token not in shared.weave("h1", "report") + shared.log("h1") + shared.weave("h2", "ui", "--no-browser")
    assert shared.python("h2", KNOCK, "198.51.100.1").strip() == "ConnectionRefusedError"

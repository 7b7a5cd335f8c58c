"""The requirements of the multi-cluster services API (KEP-1645) and of its conformance suite, with two clusters.

tests/kubernetes/joined/test_3_exports.py has the requirements that need real pods and CoreDNS.
"""

from contextlib import asynccontextmanager
from ipaddress import ip_address, ip_network

import pytest

from tests.unit.codes.assertions import assert_replayed
from tests.unit.component_warnings import warning_texts
from tests.unit.features.clusters.cluster_hosts import EAST, WEST
from tests.unit.features.clusters.exports.sites import HTTP, NAME, Site, running
from tests.unit.mesh.loopback import until
from weave.api.diagnosis.severity import BROKEN

pytestmark = pytest.mark.slow
W1, W2, E1 = "10.32.0.1", "10.32.0.2", "10.40.0.1"
EXPORTED = {"Valid": "True/Valid", "Ready": "True/Exported", "Conflict": "False/NoConflicts"}
UDP = {"name": "dns", "protocol": "UDP", "port": 53, "appProtocol": "domain"}
SCTP = {"name": "signal", "protocol": "SCTP", "port": 99}


@asynccontextmanager
async def two_sites():
    west = Site(WEST)
    east = Site(EAST, west)
    async with running(west, east):
        yield west, east


def exporters(site):
    status = (site.api.get("serviceimports", "web") or {}).get("status") or {}
    return [each["cluster"] for each in status.get("clusters", ())]


async def test_an_export_is_imported_in_every_cluster_with_the_settings_of_the_service_and_a_local_ip():
    settings = {
        "sessionAffinity": "ClientIP",
        "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 10}},
        "internalTrafficPolicy": "Cluster",
        "trafficDistribution": "PreferClose",
    }
    async with two_sites() as (west, east):
        west.serve(W1, {"addresses": [W2], "conditions": {"ready": False}}, ports=[HTTP, UDP], **settings)
        west.serve(W2, name="private")
        west.export()
        await until(lambda: west.imported() and east.imported() and west.conditions() == EXPORTED)
        for site, range_ in ((west, "10.32.0.0/13"), (east, "10.40.0.0/13")):
            [ip] = site.imported()["ips"]
            assert ip_address(ip) in ip_network(range_)
            assert site.imported() == {
                "type": "ClusterSetIP",
                "ports": [HTTP, UDP],
                "ips": [ip],
                "ipFamilies": ["IPv4"],
                **settings,
            }
            assert site.resolve() == {ip}
            assert site.resolve(f"_dns._udp.{NAME}", "SRV") == {f"0 100 53 {NAME}."}
            assert site.resolve(NAME, "SRV") == {f"0 100 53 {NAME}.", f"0 100 80 {NAME}."}
            assert site.resolve(ip_address(ip).reverse_pointer, "PTR") == {f"{NAME}."}
            assert (site.backends(), site.backends(port=53)) == ({f"{W1}:8080"}, {f"{W1}:8053"})
            assert not site.resolve("private.shop.svc.clusterset.local") | site.resolve("web.shop.svc.cluster.local")
            assert site.api.get("serviceimports", "private") is None
        writes, passes = east.api.writes + west.api.writes, west.agent._api_reconciler.reconcile_count
        await until(lambda: west.agent._api_reconciler.reconcile_count > passes + 3)
        assert east.api.writes + west.api.writes == writes, "an unchanged object is written again"


async def test_an_import_exists_as_long_as_any_cluster_exports_the_service():
    async with two_sites() as (west, east):
        for site, address in ((west, W1), (east, E1)):
            site.serve(address)
            site.export()
        await until(lambda: west.imported() and exporters(west) == ["east", "west"] and east.conditions() == EXPORTED)
        assert west.backends() == {f"{W1}:8080", f"{E1}:8080"}
        before = west.imported()
        west.api.delete("serviceexports", "web")
        await until(lambda: exporters(west) == exporters(east) == ["east"])
        assert (west.imported(), west.backends()) == (before, {f"{E1}:8080"})
        east.api.delete("serviceexports", "web")
        await until(lambda: not west.api.get("serviceimports", "web") and not east.api.get("serviceimports", "web"))
        assert not any((west.resolve(), east.resolve(), west.pools["shop/web"], east.pools["shop/web"]))


async def test_a_headless_service_has_no_ip_and_resolves_to_the_ready_pods_of_all_clusters():
    async with two_sites() as (west, east):
        west.serve({"addresses": [W1], "hostname": "web-0"}, W2, clusterIP="None")
        east.serve(
            {"addresses": [E1], "hostname": "web-0"},
            {"addresses": ["10.40.0.2"], "conditions": {"ready": False}},
            clusterIP="None",
        )
        west.export()
        east.export()
        for site in (west, east):
            await until(lambda site=site: site.imported() and site.resolve() == {W1, W2, E1})
            assert site.imported()["type"] == "Headless"
            assert "ips" not in site.imported()
            assert not site.ipam.owned()
            assert [
                site.resolve(f"{pod}.{NAME}") for pod in ("web-0.west", "web-0.east", "10-32-0-2.west", "web-0", "east")
            ] == [{W1}, {E1}, {W2}, set(), set()]
            assert (
                site.resolve(f"_http._tcp.{NAME}", "SRV")
                == site.resolve(NAME, "SRV")
                == {f"0 100 8080 {pod}.{NAME}." for pod in ("web-0.west", "web-0.east", "10-32-0-2.west")}
            )


async def test_an_export_is_invalid_without_a_service_and_for_an_external_name():
    async with two_sites() as (west, east):
        west.export()
        await until(lambda: west.conditions().get("Valid") == "False/NoService")
        west.serve(W1)
        await until(east.imported)
        west.serve(type="ExternalName", externalName="example.com")
        await until(lambda: west.conditions()["Valid"] == "False/InvalidServiceType" and not east.imported())
        assert west.conditions()["Ready"] == "False/Failed"
        assert not east.resolve()


@pytest.mark.parametrize(
    ("newer", "reason", "ports"),
    [
        ({"ports": [HTTP, SCTP]}, "PortConflict", [HTTP, SCTP]),
        ({"ports": [{**HTTP, "port": 81}]}, "PortConflict", [HTTP]),
        ({"clusterIP": "None", "sessionAffinity": "ClientIP"}, "TypeConflict,SessionAffinityConflict", [HTTP]),
    ],
)
async def test_the_oldest_export_wins_a_conflict_and_both_exports_report_it(newer, reason, ports):
    async with two_sites() as (west, east):
        west.serve(W1)
        west.export()
        east.serve(E1, **newer)
        east.export()
        for site in (west, east):
            await until(
                lambda site=site: (
                    site.conditions() == {**EXPORTED, "Conflict": f"True/{reason}"}
                    and exporters(site) == ["east", "west"]
                    and site.imported()
                )
            )
            assert [site.imported()[key] for key in ("type", "ports", "sessionAffinity")] == [
                "ClusterSetIP",
                ports,
                "None",
            ]
        west.api.delete("serviceexports", "web")
        await until(lambda: east.conditions() == EXPORTED)


async def test_only_the_exported_labels_and_annotations_of_the_oldest_export_reach_the_import():
    async with two_sites() as (west, east):
        for site, word in ((west, "old"), (east, "new")):
            site.serve()
            site.export(exportedLabels={word: "label"}, exportedAnnotations={word: "annotation"})
        await until(
            lambda: (
                exporters(east) == ["east", "west"]
                and east.conditions().get("Conflict") == "True/LabelsConflict,AnnotationsConflict"
            )
        )
        meta = east.api.get("serviceimports", "web")["metadata"]
        assert meta["labels"] == {"old": "label", "app.kubernetes.io/managed-by": "weave"}
        assert meta["annotations"] == {"old": "annotation"}


async def test_an_import_is_created_once_its_namespace_exists():
    async with two_sites() as (west, east):
        east.api.delete("namespaces", "shop", None)
        west.serve(W1)
        west.export()
        await until(lambda: east.resolve() and east.exports.is_synced)
        passes = east.agent._api_reconciler.reconcile_count
        await until(lambda: east.agent._api_reconciler.reconcile_count > passes + 2)
        assert east.api.writes == 0
        east.api.put("namespaces", {"metadata": {"name": "shop"}})
        await until(east.imported)


async def test_a_rejected_or_foreign_import_is_reported_and_does_not_block_other_imports():
    async with two_sites() as (west, east):
        foreign = [
            east.api.put("serviceimports", {"metadata": {"name": name, "namespace": "shop"}}) for name in ("a", "other")
        ]
        for name, labels in (("a", {}), ("b", {"not a label": ""}), ("web", {})):
            west.serve(name=name)
            west.export(name, exportedLabels=labels)
        await until(
            lambda: (
                east.imported()
                and "shop/a was not created by weave" in str(east.agent._api_reconciler.error)
                and "invalid label" in str(west.agent._api_reconciler.error)
            )
        )
        assert [east.api.get("serviceimports", name) for name in ("a", "other")] == foreign


async def test_an_export_over_a_limit_fails_with_the_reason():
    async with two_sites() as (west, _):
        west.serve(ports=[{"name": f"p{port}", "port": port} for port in range(1, 40)])
        west.export()
        west.serve(name="large")
        west.export("large", exportedAnnotations={"text": "x" * 70_000})
        await until(
            lambda: west.conditions().get("Ready") == west.conditions(name="large").get("Ready") == "False/Failed"
        )
        large, web = warning_texts(west.exports.component)
        assert "shop/large: its ports, labels, annotations and backends on this host exceed" in large
        assert "shop/web: ports should be a list of up to 32 items" in web
        assert_replayed("export-refused", BROKEN, west.exports.component.warnings())


async def test_without_api_servers_the_backends_of_a_stopped_pod_and_of_an_unreachable_cluster_are_dropped():
    async with two_sites() as (west, east):
        for site, addresses in ((west, (W1, W2)), (east, (E1,))):
            site.serve(*addresses)
            site.export()
        await until(lambda: len(west.backends()) == len(east.backends()) == 3)
        west.api.is_down = east.api.is_down = True
        ips = west.resolve()
        west.attached.remove(ip_address(W2))
        west.exports.publisher.reconciler.trigger()
        await until(lambda: west.backends() == east.backends() == {f"{W1}:8080", f"{E1}:8080"})
        east.scope.cancel()
        await until(lambda: west.backends() == {f"{W1}:8080"})
        assert west.resolve() == ips


async def test_a_cluster_that_leaves_takes_its_backends_and_imports_with_it():
    async with two_sites() as (west, east):
        for site, name, address in ((west, "web", W1), (east, "web", E1), (east, "db", E1)):
            site.serve(address, name=name)
            site.export(name)
        await until(lambda: len(west.backends()) == len(east.backends()) == 2 and west.imported("db"))
        await east.clusters.remove_cluster(None)
        await until(lambda: exporters(west) == ["west"] and exporters(east) == ["east"] and not west.imported("db"))
        assert (west.backends(), east.backends()) == ({f"{W1}:8080"}, {f"{E1}:8080"})
        assert not west.resolve("db.shop.svc.clusterset.local")

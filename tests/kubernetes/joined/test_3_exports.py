"""The requirements of the multi-cluster services API (KEP-1645) that need real pods, CoreDNS or the API server.

tests/unit/features/clusters/exports/test_conformance.py has the other requirements.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from tests.kubernetes.flavour import JOINED, flavoured
from tests.kubernetes.joined.sites import CONVERGE_S, NAMESPACE, Pod, Site, Sites
from tests.kubernetes.workload import HTTP, SERVE, pod
from tests.testbed.kubernetes.bare_cluster import wait_for

pytestmark = flavoured(JOINED)
DOMAIN = f"{NAMESPACE}.svc.clusterset.local"
REQUESTS = 50
"""With three backends, the probability that this many requests miss one backend is below 1e-8."""
PORTS = f"ports: [{{name: http, port: 80, targetPort: {HTTP}}}]"
WEB = f"selector: {{app: web}}, {PORTS}"


@contextmanager
def applied(site: Site, manifest: str) -> Iterator[None]:
    site.cluster.kubectl("-n", NAMESPACE, "apply", "-f", "-", stdin=manifest)
    try:
        yield
    finally:
        site.cluster.kubectl("-n", NAMESPACE, "delete", "--ignore-not-found", "-f", "-", stdin=manifest)


def service(name: str, spec: str = WEB) -> str:
    return f"{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {{{spec}}}}}\n---\n"


def export(name: str, version: str = "v1beta1") -> str:
    return f"apiVersion: multicluster.x-k8s.io/{version}\nkind: ServiceExport\nmetadata: {{name: {name}}}\n"


def find(site: Site, kind: str, name: str) -> dict[str, Any]:
    return next((each for each in site.cluster.objects(kind, "-n", NAMESPACE) if each["metadata"]["name"] == name), {})


def wait_for_condition(site: Site, kind: str, name: str, **expected: str) -> dict[str, Any]:
    """Wait until the object's conditions have these reasons, and return the object."""

    def reasons(value: dict[str, Any]) -> dict[str, str]:
        return {each["type"]: each["reason"] for each in value.get("status", {}).get("conditions", ())}

    return wait_for(
        lambda: find(site, kind, name),
        lambda value: expected.items() <= reasons(value).items(),
        f"the {kind} {name} of {site.name} does not have {expected}",
        CONVERGE_S,
    )


def wait_for_records(client: Pod, name: str, expected: set[str], rtype: str = "A") -> None:
    def records() -> set[str]:
        text = client.run("sh", "-c", f"nslookup -type={rtype} {name}. || true")
        pattern = r"Name:.*\nAddress: (\S+)" if rtype == "A" else r"service = \d+ \d+ (\d+ \S+?)\.?$"
        return set(re.findall(pattern, text, re.MULTILINE))

    wait_for(records, lambda found: found == expected, f"{name} {rtype} is not {expected} in {client.name}", CONVERGE_S)


def wait_for_backends(client: Pod, name: str, backends: list[Pod]) -> None:
    wait_for(
        lambda: set(client.fetch(f"{name}.{DOMAIN}/hostname", REQUESTS)),
        lambda names: names == {each.name for each in backends},
        f"{client.name} is not served by exactly {[each.name for each in backends]}",
        CONVERGE_S,
    )


def test_a_service_is_reachable_in_all_clusters_only_while_it_is_exported(joined: Sites) -> None:
    west, east, name = joined.west.pods(), joined.east.pods(), f"api.{DOMAIN}"
    with applied(joined.west, service("api")), applied(joined.east, service("api")):
        assert east[0].fetch(f"{name}/hostname") == [""]
        with applied(joined.west, export("api", "v1alpha1")):
            wait_for_condition(joined.west, "serviceexports", "api", Valid="Valid", Ready="Exported")
            for site, client in ((joined.west, west[0]), (joined.east, east[0])):
                imported = wait_for_condition(site, "serviceimports", "api", Ready="Ready")
                wait_for_records(client, name, set(imported["spec"]["ips"]))
                wait_for_records(client, f"_http._tcp.{name}", {f"80 {name}"}, "SRV")
                wait_for_records(
                    client, f"api.{NAMESPACE}.svc.cluster.local", {find(site, "services", "api")["spec"]["clusterIP"]}
                )
                wait_for_backends(client, "api", west)
            assert east[0].fetch(f"{name}/clientip")[0].startswith(f"{east[0].address}:")
            with applied(joined.east, export("api")):
                wait_for_backends(west[-1], "api", west + east)
                wait_for_condition(joined.east, "serviceexports", "api", Ready="Exported", Conflict="NoConflicts")
            wait_for_backends(east[0], "api", west)
        for site, client in ((joined.west, west[0]), (joined.east, east[0])):
            wait_for(
                lambda site=site: find(site, "serviceimports", "api"),
                lambda found: not found,
                f"{site.name} keeps the ServiceImport",
                CONVERGE_S,
            )
            wait_for_records(client, name, set())


def test_the_pods_of_a_headless_service_have_names_in_all_clusters(joined: Sites) -> None:
    name = f"db.{DOMAIN}"
    manifest = (
        pod("db-0", "n1", SERVE, labels="{app: db}", extra="hostname: db-0\n  subdomain: db")
        + service("db", f"clusterIP: None, selector: {{app: db}}, {PORTS}")
        + export("db")
    )
    with applied(joined.west, manifest), applied(joined.east, manifest):
        pods = {site.name: site.pods("app=db", 1)[0] for site in joined.both}
        for site in joined.both:
            client = pods[site.name]
            assert wait_for_condition(site, "serviceimports", "db", Ready="Ready")["spec"]["type"] == "Headless"
            wait_for_records(client, name, {each.address for each in pods.values()})
            wait_for_records(client, name, {f"{HTTP} db-0.{cluster}.{name}" for cluster in pods}, "SRV")
            for cluster, server in pods.items():
                wait_for_records(client, f"db-0.{cluster}.{name}", {server.address})


def test_the_api_server_accepts_the_conditions_of_conflicting_exports(joined: Sites) -> None:
    with (
        applied(joined.east, service("odd", f"sessionAffinity: ClientIP, {WEB}") + export("odd")),
        applied(joined.west, service("odd", f"clusterIP: None, {WEB}") + export("odd")),
    ):
        for site in joined.both:
            wait_for_condition(
                site,
                "serviceexports",
                "odd",
                Conflict="TypeConflict,SessionAffinityConflict,SessionAffinityConfigConflict",
            )
            spec = wait_for(
                lambda site=site: find(site, "serviceimports", "odd").get("spec", {}),
                lambda spec: spec.get("type") == "ClusterSetIP",
                "the oldest export lost",
                CONVERGE_S,
            )
            assert spec["sessionAffinityConfig"] == {"clientIP": {"timeoutSeconds": 10800}}


def test_a_site_fails_over_while_both_api_servers_are_down(joined: Sites) -> None:
    west, east, manifest = joined.west.pods(), joined.east.pods(), service("api") + export("api")
    with applied(joined.west, manifest), applied(joined.east, manifest):
        for client in (west[-1], east[0]):
            wait_for_backends(client, "api", west + east)
        with joined.without_api_servers():
            with joined.cut_off(joined.east):
                wait_for_backends(west[-1], "api", west)
                wait_for_backends(east[0], "api", east)
            for client in (west[-1], east[0]):
                wait_for_backends(client, "api", west + east)

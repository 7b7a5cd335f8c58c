import pytest

from weave.kube.names.pod_names import PodDnsRecord, desired_dns_records, registered_dns_records, shared_dns_names_of

READY = {"conditions": [{"type": "Ready", "status": "True"}]}


def pod(status=READY, names=None, **spec):
    return {
        "metadata": {
            "name": "web-0",
            "namespace": "prod",
            "annotations": {} if names is None else {"weave.network/name": names},
        },
        "spec": spec,
        "status": status,
    }


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (pod(), ()),
        (pod(hostname="web-0"), ("web-0.prod",)),
        (pod(subdomain="shop"), ("shop.prod",)),
        (pod(hostname="web-0", subdomain="shop"), ("shop.prod", "web-0.shop.prod")),
        (pod(names="shop"), ("shop.prod",)),
        (pod(names=" Shop, v2.api.,, "), ("shop.prod", "v2.api.prod")),
        (pod(names="shop", subdomain="shop"), ("shop.prod",)),
        ({}, ()),
        (None, ()),
    ],
)
def test_names_of_a_pod(value, expected):
    assert shared_dns_names_of(value) == expected


def attachment(name="web-0", container="c0ffee"):
    return {
        "container": container,
        "addresses": ["10.32.0.5/12"],
        "labels": {"io.kubernetes.pod.namespace": "prod", "io.kubernetes.pod.name": name},
    }


def test_ready_pods_on_the_weave_bridge_are_registered():
    pods = {"prod/web-0": pod(names="shop")}
    wanted = desired_dns_records(pods, [attachment(), attachment("other"), {}], "weave.local.")
    assert wanted == {PodDnsRecord("c0ffee:pod", "shop.prod.weave.local.", "10.32.0.5")}


def test_pods_that_are_not_ready_are_left_out():
    assert desired_dns_records({"prod/web-0": pod({}, "shop")}, [attachment()], "weave.local.") == set()


@pytest.mark.parametrize(
    ("spec", "publishing_services", "expected"),
    [
        ({"hostname": "web-0", "subdomain": "db"}, ["prod/db"], ["web-0.db.prod.weave.local."]),
        ({"hostname": "web-0", "subdomain": "db"}, ["test/db", "prod/web"], []),
        ({"subdomain": "db"}, ["prod/db"], []),
        ({"hostname": "db"}, ["prod/db"], []),
    ],
)
def test_an_unready_pod_has_only_its_own_name_and_only_if_its_service_publishes_it(spec, publishing_services, expected):
    pods = {"prod/web-0": pod({}, "shop", **spec)}
    records = desired_dns_records(pods, [attachment()], "weave.local.", publishing_services)
    assert [record.fqdn for record in records] == expected


def test_names_of_others_are_left_alone():
    entry = {"ContainerID": "c0ffee:pod", "Hostname": "shop.prod.weave.local.", "Address": "10.32.0.5", "Origin": "me"}
    by_hand, elsewhere = {**entry, "ContainerID": "c0ffee"}, {**entry, "Origin": "you"}
    assert registered_dns_records([entry, by_hand, elsewhere], "me") == {
        PodDnsRecord("c0ffee:pod", "shop.prod.weave.local.", "10.32.0.5")
    }

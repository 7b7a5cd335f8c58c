"""Grouping of containers and flows by workload."""

import pytest

from tests.unit.page.networks import Network
from weave.api.workloads import group_flows_by_workload, identify_workload, workloads_by_address
from weave.model.labels import NAMESPACE, POD_NAME, POD_NAMESPACE

COMPOSE = {"com.docker.compose.project": "shop", "com.docker.compose.service": "web"}


@pytest.mark.parametrize(
    ("names", "labels", "expected"),
    [
        (["front"], {**COMPOSE, "app": "other"}, ("front", "shop/web", "shop")),
        (["my-shop-web-ui-2", "web-ui"], {"app": "other"}, ("my-shop-web-ui-2", "my-shop/web-ui", "my-shop")),
        (["db", "shop_db_1"], {}, ("shop_db_1", "shop/db", "shop")),
        ([], {POD_NAMESPACE: "x", POD_NAME: "web-7d4b9c8f6d-x2k9p"}, ("x/web-7d4b9c8f6d-x2k9p", "x/web", "x")),
        ([], {POD_NAMESPACE: "x", POD_NAME: "db-0"}, ("x/db-0", "x/db", "x")),
        (["blue"], {"app": "web"}, ("blue", "web", "")),
        (["blue"], {"app": "web", NAMESPACE: "test"}, ("blue", "test/web", "test")),
        (["web", "web-12"], {}, ("web-12", "web", "")),
        (["db2"], {}, ("db2", "db", "")),
        (["s3"], {}, ("s3", "s3", "")),
        ([], {}, ("c0ffee123456", "c0ffee123456", "")),
    ],
)
def test_the_first_rule_that_applies_names_the_workload(names, labels, expected):
    assert identify_workload("c0ffee1234567890", names, labels) == expected


def test_denied_and_allowed_flows_are_merged_separately():
    net = Network(2)
    web, db = net.add("web", 3), net.add("db", 1)
    net.connect(web[:2], db, 5432, 100)
    net.connect(web[2:], db, 5432, policy="default/db (ingress)")
    flows = group_flows_by_workload(net.flows.reply, workloads_by_address(net.the_report))["Flows"]
    assert [
        (flow["From"]["Name"], flow["To"]["Name"], flow["Connections"], flow["Bytes"], flow["Verdict"])
        for flow in flows
    ] == [("web (2)", "db-1", 25, 200, "allowed"), ("web-3", "db-1", 12, None, "denied")]


def test_hosts_are_one_group():
    net = Network(2)
    hosts = [
        {"Name": name, "Address": f"10.40.0.{name[1]}", "NickName": name, "ContainerID": "weave:expose"}
        for name in net.host_addresses
    ]
    net.connect(net.add("web", 2), hosts, 53)
    [flow] = group_flows_by_workload(net.flows.reply, workloads_by_address(net.the_report))["Flows"]
    assert (flow["From"]["Name"], flow["To"]["Name"]) == ("web (2)", "hosts (2)")

"""Grouping of containers and flows by workload."""

import pytest

from tests.unit.page.networks import Network
from weave.api.monitoring.workloads import (
    group_flows_by_workload,
    identify_workload,
    name_flow_containers,
    workloads_by_container,
)
from weave.model.containers.labels import NAMESPACE, POD_NAME, POD_NAMESPACE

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
    flows = group_flows_by_workload(net.flows.reply, workloads_by_container(net.the_report))["Flows"]
    assert [
        (flow["From"]["Name"], flow["To"]["Name"], flow["Connections"], flow["Bytes"], flow["Verdict"])
        for flow in flows
    ] == [("web (2) on 2 hosts", "db-1 on h2", 25, 200, "allowed"), ("web-3 on h1", "db-1 on h2", 12, None, "denied")]


def test_hosts_are_one_group():
    net = Network(2)
    hosts = [
        {"Name": name, "Address": f"10.40.0.{name[1]}", "NickName": name, "ContainerID": "weave:expose"}
        for name in net.host_addresses
    ]
    net.connect(net.add("web", 2), hosts, 53)
    [flow] = group_flows_by_workload(net.flows.reply, workloads_by_container(net.the_report))["Flows"]
    assert (flow["From"]["Name"], flow["To"]["Name"]) == ("web (2) on 2 hosts", "hosts (2)")


def test_a_compose_container_is_named_by_its_workload_and_not_by_an_alias():
    net = Network(2)
    web, db = (
        [{"Name": "alias", "Address": f"10.40.0.{number}", "NickName": "h2", "ContainerID": name, "Workload": name}]
        for number, name in ((1, "blog/web"), (2, "blog/db"))
    )
    net.connect(web, db, 5432)
    [grouped] = group_flows_by_workload(net.flows.reply, {})["Flows"]
    [single] = name_flow_containers(net.flows.reply)["Flows"]
    assert (grouped["To"]["Name"], single["To"]["Name"]) == ("blog/db on h2", "blog/db on h2 (10.40.0.2)")

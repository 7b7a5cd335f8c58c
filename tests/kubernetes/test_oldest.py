"""The oldest version of Kubernetes that we support: the scenarios where it differs from the current one.

Its API for endpoints is a beta version, its accounts have tokens without an end, and containerd speaks an older CNI.
"""

from tests.kubernetes.flavour import OLD, flavoured
from tests.kubernetes.test_network import (
    test_01_nodes_become_ready_with_the_weave_plugin,
    test_03_pods_reach_each_other_by_address,
    test_06_a_service_reaches_every_backend,
    test_12_an_outage_of_the_api_server_is_survived,
    test_13_a_node_that_crashes_returns_with_its_identity,
)
from tests.kubernetes.test_policy import (
    _no_policies,
    colors,
    test_03_a_rule_opens_its_named_port_to_the_labels_it_names,
)
from tests.kubernetes.test_uninstall import test_the_manifest_also_removes_the_weave_stanza_from_coredns

__all__ = [
    "_no_policies",
    "colors",
    "test_01_nodes_become_ready_with_the_weave_plugin",
    "test_03_a_rule_opens_its_named_port_to_the_labels_it_names",
    "test_03_pods_reach_each_other_by_address",
    "test_06_a_service_reaches_every_backend",
    "test_12_an_outage_of_the_api_server_is_survived",
    "test_13_a_node_that_crashes_returns_with_its_identity",
    "test_the_manifest_also_removes_the_weave_stanza_from_coredns",
]
pytestmark = flavoured(OLD)

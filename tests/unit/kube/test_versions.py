"""ClusterNetworkPolicies are watched in the version that the API server offers."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from tests.unit.kube.server import Reply, asking, until
from weave.kube import limits
from weave.kube.reflector import InitialListDone, ObjectDeleted, WatchHealth
from weave.kube.resource import CLUSTER_NETWORK_POLICIES as KIND
from weave.kube.watch import list_and_watch
from weave.npc.policy.parsing.manifests import POLICIES

pytestmark = pytest.mark.slow
GROUP = f"/apis/{KIND.group}"


class ApiServer:
    """Serves one policy, named after its version. The group's version v1alpha1 has only another kind."""

    def __init__(self, *versions):
        self.versions = versions
        self.changes = []
        self.watched_paths = set()

    def __call__(self, request):
        documents = {
            GROUP: {"versions": [{"version": version} for version in (*self.versions, "v1alpha1")]},
            f"{GROUP}/v1alpha1": {"resources": [{"name": "adminnetworkpolicies"}]},
        }
        for version in self.versions:
            metadata = {"metadata": {"name": version, "resourceVersion": "1"}}
            documents[f"{GROUP}/{version}"] = {"resources": [{"name": KIND.plural}]}
            documents[f"{GROUP}/{version}/{KIND.plural}"] = {**metadata, "items": [metadata]}
        if request.path not in documents:
            return Reply(404, {})
        if "watch" in request.query:
            self.watched_paths.add(request.path)
            return Reply(pieces=())
        return Reply(value=documents[request.path])

    async def receive(self, changes):
        self.changes += changes

    def received(self, kind):
        return [change for change in self.changes if isinstance(change, kind)]

    def has_reported(self, version):
        return any(f"only version {version};" in health.message for health in self.received(WatchHealth))


@asynccontextmanager
async def watching(*versions):
    server = ApiServer(*versions)
    async with asking(server) as (_, client), trio.open_nursery() as nursery:
        nursery.start_soon(partial(list_and_watch, client, KIND, server.receive, may_be_absent=True))
        await until(lambda: server.received(WatchHealth))
        yield server
        nursery.cancel_scope.cancel()


@pytest.fixture(autouse=True)
def _short_backoff(monkeypatch):
    for name in ("FIRST_RETRY_S", "MAX_RETRY_S", "DENIED_RETRY_S"):
        monkeypatch.setattr(limits, name, 0.01)


def test_the_watched_versions_are_those_with_a_parser():
    assert {version.split("/")[1] for version, kind in POLICIES if kind == KIND.kind} == set(KIND.supported_versions)


@pytest.mark.parametrize("versions", [["v1alpha2"], ["v1beta1"], ["v9", "v1beta1"]])
async def test_the_first_list_has_the_policies_of_a_supported_version(versions):
    async with watching(*versions) as server:
        assert server.changes[0].key == versions[-1]


async def test_a_group_without_the_kind_has_no_policies():
    async with watching() as server:
        assert server.received(InitialListDone)
        assert server.received(WatchHealth)[0].is_kind_absent


async def test_an_unknown_version_is_an_error_and_no_empty_list():
    async with watching("v9") as server:
        assert server.has_reported("v9")
        assert [change.is_healthy for change in server.changes] == [False]


async def test_the_policies_are_kept_until_a_supported_version_is_served_again():
    async with watching("v1alpha2") as server:
        server.versions = ["v9"]
        await until(lambda: server.has_reported("v9"))
        assert server.received(ObjectDeleted) == []
        server.versions = ["v9", "v1beta1"]
        await until(lambda: f"{GROUP}/v1beta1/{KIND.plural}" in server.watched_paths)

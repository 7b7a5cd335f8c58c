"""The members file and the Node's annotation follow the cluster."""

import pytest

from tests.unit.api.fake import ME, YOU
from tests.unit.kube.scene import Scene
from tests.unit.kube.server import until
from weave.api.members import MEMBERS_FILE, Member
from weave.kube import limits
from weave.kube.node.member_sync import list_members, load_members
from weave.kube.node.nodes import IDENTITY_ANNOTATION, read_node
from weave.kube.node.record.state_file import save_identity

KEY = "A" * 171 + "="


@pytest.mark.parametrize(
    ("annotation", "earlier", "expected"),
    [
        pytest.param(f"{ME} {KEY}", None, (ME, KEY), id="current router"),
        pytest.param("", (ME, KEY), (ME, KEY), id="recreated Node"),
        pytest.param(f"{YOU} {KEY}", (ME, "old"), (YOU, KEY), id="new identity"),
        pytest.param("", None, None, id="no router"),
        pytest.param(f"{ME} short", None, None, id="invalid annotation"),
    ],
)
def test_the_member_of_a_node(annotation, earlier, expected):
    node = read_node({"metadata": {"name": "n1", "annotations": {IDENTITY_ANNOTATION: annotation}}})
    members = list_members({"n1": node}, {"n1": Member("n1", *earlier, ())} if earlier else {})
    assert members == ({"n1": Member("n1", *expected, ())} if expected else {})


@pytest.mark.slow
async def test_the_agent_publishes_its_key_and_follows_the_nodes(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "MEMBERS_DEBOUNCE_S", 0.0)
    monkeypatch.setattr(limits, "DELETED_NODE_GRACE_S", 0.2)
    scene = Scene(tmp_path)
    scene.cluster.nodes["n2"]["metadata"]["annotations"] = {IDENTITY_ANNOTATION: f"{YOU} {KEY}"}
    save_identity(tmp_path, f"{ME} {KEY}")
    (tmp_path / MEMBERS_FILE).write_text("corrupt")
    local = Member("n1", ME, KEY, ("192.0.2.1",), is_ready=True)
    remote = Member("n2", YOU, KEY, ("192.0.2.2",), is_ready=True)
    async with scene.playing():
        await until(lambda: load_members(tmp_path) == {"n1": local, "n2": remote})
        scene.cluster.delete_node("n1")
        scene.cluster.add_node("n1", "192.0.2.1")
        await until(lambda: "annotations" in scene.cluster.nodes["n1"]["metadata"])
        scene.cluster.delete_node("n2")
        await until(lambda: load_members(tmp_path) == {"n1": local})

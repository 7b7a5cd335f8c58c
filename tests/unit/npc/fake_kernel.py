"""A fake kernel for the controller, and a source with one policy."""

from dataclasses import dataclass

import trio

from tests.unit.npc.source.updates import pod, policy, upsert
from weave.errors import EnvironmentFailure
from weave.npc.kernel import bridge_netfilter
from weave.npc.source.store import SourceSynced


@dataclass
class FakeKernel:
    port_id: int = 1
    loads: int = 0
    script: str = ""
    is_flushed: bool = True
    error: str = ""
    http_tables: frozenset = frozenset()
    has_br_netfilter: bool = True

    def replace_br_netfilter(self, monkeypatch):
        monkeypatch.setattr(bridge_netfilter, "enable_bridge_netfilter", self.enable_bridge_netfilter)
        monkeypatch.setattr(bridge_netfilter, "set_bridge_options", lambda *_, **__: False)

    def enable_bridge_netfilter(self):
        if not self.has_br_netfilter:
            raise EnvironmentFailure("br_netfilter is not loaded")
        return True

    async def remove(self, tables, _started):
        self.http_tables -= {*tables}

    def can_packets_bypass_conntrack(self):
        return False

    def table_fingerprints(self):
        return (None, None) if self.is_flushed else (self.loads, self.loads)

    async def load(self, script, *_):
        if self.error:
            raise EnvironmentFailure(self.error)
        self.script = script
        self.loads, self.is_flushed = self.loads + 1, False


class OnePolicy:
    directory = None

    async def run(self, deliver):
        deliver([upsert(pod()), upsert(policy()), SourceSynced()])
        await trio.sleep_forever()

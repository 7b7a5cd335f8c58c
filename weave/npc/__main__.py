"""`python -m weave.npc`: the policy controller."""

from weave.programs import npc

npc()

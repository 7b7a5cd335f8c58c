"""Network policy, enforced by `weave-npc`."""

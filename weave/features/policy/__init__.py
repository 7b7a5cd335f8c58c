"""The router's side of network policy: the policy set, the guard and the rollback. `weave.npc` enforces policy."""

"""The policy set of the network: replicates it, and runs `weave-npc` wherever there is a policy."""

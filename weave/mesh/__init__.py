"""The mesh: authenticated, encrypted control connections between routers, and state that gossip replicates.

`core` is a deterministic state machine without I/O, and `service` runs it on trio. Only the owner of a gossip entry
writes that entry, and every receiver verifies its signature. The mesh carries no container traffic.
"""

"""The topology of the mesh, and the paths of unicast messages and gossip through it. No I/O."""

"""The keys of a peer and of the mesh, invitations, and the detection of cloned keys."""

"""The TCP connections of the mesh."""

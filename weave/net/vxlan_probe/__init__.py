"""Probe which peers are reachable over unencrypted VXLAN, on the path that container traffic takes."""

"""The router's side of the netavark plugin, which is the network driver of Podman 5."""

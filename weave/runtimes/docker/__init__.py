"""The Docker integration: the network and IPAM driver `weave`, DNS for containers, and container labels."""

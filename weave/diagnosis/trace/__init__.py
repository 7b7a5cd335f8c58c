"""`weave trace`: compare the kernel state on the path of a packet with the desired state."""

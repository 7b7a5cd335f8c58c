"""The bridge and its devices, with its forwarding entries, multicast groups and host IPs."""

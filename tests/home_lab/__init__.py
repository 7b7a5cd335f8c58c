"""The reference test: examples/home-lab on booted hosts, through the operations of day two.

Both locations are behind NAT, with 40 ms of delay. The disks take 2 GB of memory. Pebble issues the certificates: by
the HTTP challenge with one proxy, then by the DNS challenge with two. A client that needs a stopped host or container
may fail for that downtime. `weave check` must report each lasting fault, and must not be BROKEN once the traffic has
recovered.

A power cut keeps the disk's cache, and the upgrade installs the same code with a higher version. On a kernel without
WireGuard, all links use the sleeve.
"""

"""IP address management (IPAM): which peer owns which part of the range, and which container uses which address.

`IpamCore` makes all decisions without input or output. `IpamService` runs it on trio with a store. `Allocators`
combines the services for IPv4 and IPv6.
"""

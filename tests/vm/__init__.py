"""WireGuard and ESP with real packets, and a capture of the underlay. `tests.testbed.vm` provides the kernel.

`tunnels` has stand-ins for the routers, and inspects keys and fallbacks; CI runs it (`make test-tunnels`). `routers`
has the real programs, and unloads kernel modules. `relays` has three routers and a NAT. `make test-vm` runs these two
on Debian's kernel in QEMU, and `make test-kernels` runs `test_policy`.
"""

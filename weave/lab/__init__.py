"""Run hosts in network namespaces on one machine, for `weave lab`, `weave demo`, the tests and the benchmarks."""

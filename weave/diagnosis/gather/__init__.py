"""Read state from the kernel, in the network namespace of the calling thread. The functions block and are read-only."""

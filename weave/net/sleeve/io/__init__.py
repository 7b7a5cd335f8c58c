"""The sleeve's hot path: the TAP device, the UDP sockets, their buffers, and the fast path in C."""

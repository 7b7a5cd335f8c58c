"""The sleeve's protocol: handshake, sessions, datagram format, reassembly and retransmission. No I/O."""

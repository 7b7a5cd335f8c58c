"""Encode and validate IPAM's gossip entries, unicast messages and stored rows. No I/O."""

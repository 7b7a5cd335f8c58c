"""Replicate signed entries between peers, by broadcast and by anti-entropy. No I/O."""

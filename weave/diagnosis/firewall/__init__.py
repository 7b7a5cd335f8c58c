"""Predict the firewall verdict for a packet in a network namespace, without sending the packet."""

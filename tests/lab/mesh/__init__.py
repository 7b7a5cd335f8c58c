"""Membership of hosts, and joined clusters."""

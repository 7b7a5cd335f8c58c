"""Decide which host owns each VIP, and when the VIP fails over."""

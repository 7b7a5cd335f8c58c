"""Restarts, reboots, full disks, and repair of kernel state."""

"""Recognise and remove the kernel state that Weave Net leaves on a host."""

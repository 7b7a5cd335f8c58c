"""The rules that isolate networks, and that decide what the host forwards for them."""

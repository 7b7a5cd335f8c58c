"""Track where each service has data, guard that data, and move it between hosts."""

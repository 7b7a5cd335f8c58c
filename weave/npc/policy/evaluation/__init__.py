"""The semantics of policy: decide which connections are allowed. No I/O."""

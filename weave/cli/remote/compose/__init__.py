"""`weave compose`: run one Compose project on several hosts.

`source` lets the operator's Compose render the project. `project` validates the placement, and `host_file` cuts out
each host's Compose file, with the `copies` of its read-only files. `plan` compares the project with the state of the
hosts, which `host` reads and changes. `project`, `host_file` and `plan` do no I/O.
"""

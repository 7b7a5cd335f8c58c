"""`weave compose`: run one Compose project on several hosts.

`source` lets the operator's Compose render the project. `project` validates the placement, and `host_file` cuts out
each host's Compose file, with the `copies` of its read-only files. `plan` compares the project with the state of the
hosts, which `host` reads and changes. `data_guard` refuses what would separate a service from its data.
`project`, `host_file`, `plan` and `data_guard` do no I/O.
"""

"""`weave compose`: run one Compose project on several hosts.

    operator's files --> `project` --> a `release` for each host --+
                                                                   +--> `planning`: one list of steps --> `executor`
    hosts --> `state`, `history` --> `data`: where the data is ----+

A release has a revision of each service, and a container is up to date only if it has that revision.

`files` lets the operator's Compose render the project, and cuts out each host's release. `images` builds and pins the
images. `commands` chooses the target of `up`, `down` and `rollback`, and `deployment` reaches it under the hosts'
locks. `host` runs the `scripts` on a host, `recorder` writes the records, and `monitor` has the commands that read.
"""

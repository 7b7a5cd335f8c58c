"""`weave compose`: run one Compose project on several hosts.

    operator's files --> `project` --> a `release` for each host --+
                                                                   +--> `plan`: steps and risks --> `executor`
    hosts --> `state` --> `places`: where the data is -------------+

`source` lets the operator's Compose render the project, and `dialect` removes the differences between its versions.
`host_file` and `copies` cut out each host's release. `data_guard` finds the risks, `preconditions` and `restrictions`
refuse what cannot work, and `health` evaluates new containers. `host` has the scripts that run on a host.
`moves` plans the moves of data, and `mover` carries them out with the scripts of `storage`.
`images` builds and pins the images. `deployment` connects these parts for `up`, `down` and `rollback`;
`monitor` has `ps` and `logs`.
"""

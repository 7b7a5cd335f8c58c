"""The sleeve: a user-space process that carries encrypted container traffic over UDP, on any kernel.

`core` and the package `protocol` hold the protocol logic and do no I/O. `process` and the package `io` forward the
frames in one event loop without trio, because every microsecond counts there. The package `control` connects the sleeve
with its router. A *unit* is a batch of frames that is encrypted as one and sent as one or more UDP fragments;
`protocol.wire` defines the wire format. The router imports this package only when the first link needs it.
"""

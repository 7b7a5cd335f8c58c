"""The subset of the Noise Protocol Framework (revision 34) that the mesh and the sleeve use.

It implements the patterns XXpsk3 and IKpsk2 with 25519, AESGCM and SHA256. `protocol` defines
the combinations, `handshake_state` runs a handshake, `cipher_state` encrypts the messages after it. Section numbers in
this package are those of the specification (noiseprotocol.org). Nothing here draws random numbers: callers pass keys.
"""

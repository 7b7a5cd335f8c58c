"""The commands that operate other hosts through the operator's own `ssh`: provision and compose.

They run the manual's steps on each host, and need neither root nor a router on the operator's machine. A host's output
is never run, and reaches another host only as quoted data, so a compromised host gains no access to the others.
"""

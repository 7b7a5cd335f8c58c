"""The images of `weave compose`: build them, pin them, bring them to the hosts, and remove them.

A release names each image by a *pin*, a tag that weave derives from the image's content and never moves. `pins` has
that format, and `resolver` chooses the content and plans the steps. `builder` runs the operator's Compose, `archive`
omits the layers that a host has, and `transfer` carries out the steps.
"""

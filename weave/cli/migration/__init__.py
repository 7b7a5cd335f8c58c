"""`weave from-weave-net`: translate the settings of a Weave Net cluster."""

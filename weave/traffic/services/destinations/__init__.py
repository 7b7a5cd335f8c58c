"""Reports to `weave-npc` what weave's own names resolve to, and to which backends weave DNATs these IPs."""

"""Blocks containers after a boot, until `weave-npc` has loaded its rules."""

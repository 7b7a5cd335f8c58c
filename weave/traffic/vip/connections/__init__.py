"""Hand over or reset the connections of a VIP that moves."""

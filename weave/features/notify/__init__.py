"""`weave notify`: send the root causes of lasting faults, and their all-clears, to webhooks."""

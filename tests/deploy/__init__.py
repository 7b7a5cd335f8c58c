"""`weave compose` on lab hosts with Docker."""

"""Two properties of whole networks, tested with seeded random histories: restart equivalence, history independence."""

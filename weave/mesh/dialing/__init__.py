"""Choose a peer's neighbours, and decide which addresses to dial and when. No I/O."""

"""A guest with the features of a distribution's kernel, for machines whose own kernel lacks them."""

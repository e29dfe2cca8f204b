"""``kavka sweep``: a sweep of a test command in any language."""

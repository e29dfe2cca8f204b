"""``kavka salvage``: offline removal of damage that no replica can repair."""

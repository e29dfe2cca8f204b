"""The settings that a starting broker takes from its cluster, its machine and its edited file."""

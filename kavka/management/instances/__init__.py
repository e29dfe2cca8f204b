"""Instances: clusters on this host that are created, scaled, restarted and deleted as a unit."""

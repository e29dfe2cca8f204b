"""Rehearsals: the manual's procedures, on a cluster that uses every feature."""

"""Disks that disagree with the metadata store, because one of them lost writes or was replaced."""

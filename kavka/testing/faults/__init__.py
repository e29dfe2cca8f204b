"""Injected faults: the requests that they match, and their effect on the broker."""

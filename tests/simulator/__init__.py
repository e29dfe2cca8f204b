"""Whole clusters in virtual time. Every simulated broker has its invariants checked."""

import tests.invariants.hooks  # noqa: F401

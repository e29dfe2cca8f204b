"""Tests of the ``kavka`` commands against a running broker."""

"""Tests of ``kavka copy``."""

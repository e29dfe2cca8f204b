"""Tests and pictures of the console in Chromium. See docs/reference/test-suite.md."""

"""Tests and pictures of the console in Chromium. See docs/dev/test-suite.md."""

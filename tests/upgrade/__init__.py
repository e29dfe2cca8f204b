"""Upgrade tests: what releases have stored, and rolling upgrades. See ``README.md``."""

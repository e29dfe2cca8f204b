"""Chaos: its events, their plan, and the explanation of their consequences."""

"""The interruption matrix: every procedure, interrupted in every way at every step."""

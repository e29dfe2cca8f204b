"""The survey of a segment's bytes, and the verdict on what it finds."""

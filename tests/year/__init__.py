"""A simulated year of real broker processes."""

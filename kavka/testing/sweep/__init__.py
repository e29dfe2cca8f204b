"""The parts of a sweep that need no pytest: its runs, its findings and its report."""

"""The command line's grammar, help pages, hints and shell completion."""

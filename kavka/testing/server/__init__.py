"""``kavka serve --ephemeral`` and its HTTP control API."""

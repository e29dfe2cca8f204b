"""Loading of one partition's log from its directory, and log recovery."""

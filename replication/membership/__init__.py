"""What the metadata store records about each broker, from its registration to its eviction."""

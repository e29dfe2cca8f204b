"""The metadata store's records of each broker, from its registration to its eviction."""

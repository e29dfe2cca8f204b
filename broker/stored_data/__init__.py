"""What users have stored in a cluster, as the items that a backup holds and a restore adds."""

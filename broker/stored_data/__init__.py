"""The data that users have stored, as the items that a backup holds and a restore adds."""

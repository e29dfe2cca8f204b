"""The input and output of records, for the commands that produce, consume and import them."""

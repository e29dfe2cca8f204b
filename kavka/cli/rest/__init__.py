"""The commands' access to the REST APIs of the console and the schema registry."""

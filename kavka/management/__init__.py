"""The web console, the REST API, metrics, alarms, the schema registry and instances."""

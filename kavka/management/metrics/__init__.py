"""Metrics: definitions, sampling, history and the Prometheus exposition."""

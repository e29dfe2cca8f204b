"""Requests and responses of any API: what they refer to, their errors and their log."""

"""Promela models of the cluster's protocol, which spin checks exhaustively."""

"""Repair of damaged replicas from the other replicas."""

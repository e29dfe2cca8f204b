"""All replicas of this broker: their roles, and the changes to their ISRs."""

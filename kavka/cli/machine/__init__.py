"""The brokers that ``kavka serve`` runs on a machine: their choice, supervisor and duties."""

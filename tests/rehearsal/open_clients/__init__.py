"""Clients of four libraries that stay open while the brokers are maintained or recovered."""

"""The test brokers' environment, and the operations that read and change their state."""

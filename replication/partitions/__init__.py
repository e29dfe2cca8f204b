"""One partition on this broker: its ISR, the operations that wait for it, and throttling."""

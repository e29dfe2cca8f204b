"""The kinds of state that clients can grow, and a broker that reports what they cost."""

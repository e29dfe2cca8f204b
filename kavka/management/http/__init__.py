"""HTTP infrastructure of the console: routing, authentication, CSRF protection, auditing, TLS."""

"""Incidents and planned operations with real processes, as a notification channel sees them."""

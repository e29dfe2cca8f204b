"""Alarms: threshold rules on metrics, their evaluation, and notifications."""

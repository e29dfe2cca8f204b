"""The explorer: random schedules across all features, judged by one model."""

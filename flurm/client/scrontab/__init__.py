"""scrontab."""

"""The `scrontab` command, implemented in `command`."""

"""The `scancel` command, implemented in `command`."""

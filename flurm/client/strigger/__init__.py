"""The `strigger` command, implemented in `command`."""

"""The `sbcast` command, implemented in `command`."""

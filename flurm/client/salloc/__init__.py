"""The `salloc` command, implemented in `command`."""

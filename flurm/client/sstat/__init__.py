"""The `sstat` command, implemented in `command`."""

"""The `sattach` command, implemented in `command`."""

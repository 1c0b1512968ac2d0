"""The `sdiag` command, implemented in `command`."""

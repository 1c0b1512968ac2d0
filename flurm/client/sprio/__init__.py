"""The `sprio` command, implemented in `command`."""

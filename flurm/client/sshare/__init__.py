"""The `sshare` command, implemented in `command`."""

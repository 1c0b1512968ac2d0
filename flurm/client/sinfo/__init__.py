"""The `sinfo` command. Start with `command`; `groups` merges nodes into output lines."""

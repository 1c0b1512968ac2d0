"""The `scontrol` command. Start with `command`, which dispatches each subcommand."""

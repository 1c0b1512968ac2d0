"""The `squeue` command. Start with `command`; filters, fields and sorting have their own modules."""

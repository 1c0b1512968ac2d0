"""The `srun` command. Start with `command`, which lists the stages of a launch."""

"""Support for tests of the bridge, which translates between Slurm's RPCs and the core's commands and records."""

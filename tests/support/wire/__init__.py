"""Support for tests of the `flurm wire` commands, which record, check and decode Slurm traffic."""

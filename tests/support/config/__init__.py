"""Support for tests of loading and validating flurm.toml, slurm.conf and related files."""

"""Leads pytest to FLURM's fixture. It lies outside of `flurm`, or in a checkout pytest would rewrite all of that."""

pytest_plugins = ["flurm.testing.plugin"]

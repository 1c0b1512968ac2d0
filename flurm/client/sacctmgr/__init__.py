"""FLURM's own sacctmgr."""

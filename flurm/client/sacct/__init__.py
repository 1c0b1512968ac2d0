"""FLURM's own sacct."""

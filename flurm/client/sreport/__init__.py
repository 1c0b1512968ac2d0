"""FLURM's own sreport."""

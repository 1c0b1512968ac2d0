"""FLURM's own sshare."""

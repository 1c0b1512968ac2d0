"""The commands that set up a host or migrate from Slurm."""

"""Tests of FLURM's daemons as drop-in replacements for slurmctld and slurmd."""

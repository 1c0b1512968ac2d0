"""Runs site scripts for the controller in a separate process, like Slurm's slurmscriptd.

Start with `runner`, the controller's side, and `scriptd`, the process that runs the scripts.
"""

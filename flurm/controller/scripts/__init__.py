"""Runs site scripts for the controller in a separate process, like Slurm's slurmscriptd.

Start with `runner`, the controller's side, and `scriptd`, the process that runs the scripts.

This package may import the rest of `flurm.controller` and the layers below it, but not `actors`.
"""

"""Assembles the controller and flurmd: startup, reconfiguration and shutdown.

Start with `application` for the controller and `flurmd` for the node daemon.

This package may import `supervisors` and the layers below it, as well as `flurm.migrate` and `flurm.simulation`, but
not `flurm.cli` or `flurm.api`.
"""

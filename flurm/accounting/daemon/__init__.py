"""The services of flurmdbd, the accounting daemon that replaces slurmdbd.

Start with `backend`. `update_sender` pushes registry changes to the controllers.

This package may import `flurm.controller` and the layers below it, but not `actors` or `flurm.flurmd`.
"""

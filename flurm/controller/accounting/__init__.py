"""The controller's accounting backends and job completion logging.

Start with `embedded`, the built-in accounting, or `dbd_agent`, which reports to slurmdbd or flurmdbd.

This package may import the rest of `flurm.controller` and the layers below it, but not `actors`.
"""

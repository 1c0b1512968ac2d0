"""Imports a slurmdbd database for `flurm import --accounting`. Start reading at `importer.py`."""

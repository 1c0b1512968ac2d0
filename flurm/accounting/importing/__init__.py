"""Imports a slurmdbd database for `flurm import --accounting`. Start reading at `importer.py`.

May import `flurm.accounting`, `flurm.bridge` and the layers below them.
"""

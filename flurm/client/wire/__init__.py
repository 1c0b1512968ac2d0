"""Tools that record, verify and describe Slurm protocol traffic. Start with `recordings`.

The import rules of `flurm.client` apply here too.
"""

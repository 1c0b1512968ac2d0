"""The read replica and the actor that feeds it. Start with `flurm.controller.read_replica`, which explains them.

The import rules of `actors` apply here too.
"""

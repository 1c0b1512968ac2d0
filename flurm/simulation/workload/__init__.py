"""Replay of a historical workload, to evaluate a scheduling policy before it affects users.

Start reading at `replay`. `traces` parses the input, and `metrics` summarizes the result.

The import rules of `flurm.simulation` apply here too.
"""

"""Replay of a historical workload, to evaluate a scheduling policy before it affects users.

Start reading at `replay`. The jobs come from a file (`traces`) or from a running cluster (`live`). `site` builds an
idle cluster, `requests` turns recorded jobs into submissions, `controller` schedules them in virtual time, and
`metrics` summarizes the result.

The import rules of `flurm.simulation` apply here too.
"""

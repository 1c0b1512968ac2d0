"""The node fault benchmark, which compares FLURM with Slurm side by side. Run: python -m bench.node_faults

The `driver` plays one `plan` on a `cluster` for each of the `sides`. Every job runs payload.sh, which logs its work,
and `scoring` turns those logs into the report. docs/internals/benchmarks.md describes the method and its limits.
"""

"""The headline benchmark: one busy site, run against slurmctld and against FLURM. Run: python -m bench.site_load

Each side gets the same slurm.conf (`site`) and the same seeded jobs (`workload`), in namespaces of its own
(`isolation`). One process, the `driver`, starts that side's daemons (`sides`), emulates the compute `nodes` and runs
the `phases`, of which the steady `load` is the most important. It saves `results`, and `report` compares them.

Start reading at `phases`. docs/internals/benchmarks.md describes the method and its limits.
"""

"""The headline benchmark: one busy site, run against slurmctld and against FLURM. Run: python -m bench.site_load

Each side gets the same slurm.conf (`site`) and the same seeded jobs (`workload`), in namespaces of its own
(`isolation`). One process, the `driver`, starts that side's daemons (`sides`), emulates the compute `nodes` and runs
the `phases`, which include the steady `load` and the rates of `throughput`. It saves `results`, and `report`
compares them. Both sides do the same work in each phase, and a wait that times out fails its phase.

Start reading at `phases`. docs/internals/benchmarks.md describes the method and its limits.
"""

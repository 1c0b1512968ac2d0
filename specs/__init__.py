"""TLA+ specifications of the design, and tools that check them with the TLC model checker.

The specifications are `Raft`, `JobLifeCycle`, `JobSteps`, `Scheduling`, `Failover` and `Fencing`. Start with
docs/internals/tla-specs.md. `python -m specs` checks them and prints a table.

- `models`: the constants, invariants and properties for each check, and the deliberate bugs.
- `tlc`: runs TLC and parses its output.
- `traces`, `job_traces`: validate simulator traces against `TraceRaft` and `TraceJob`.
- `simulator_runs`: records the traces that `make tla` checks.

This package imports no FLURM code. It reads the traces that the simulator writes.
"""

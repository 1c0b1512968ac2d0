"""Deterministic simulation of the cluster in one thread, with virtual time and injected faults.

A seed determines a fault plan, and the plan determines the run, so the same seed reproduces a run step by step. The
Raft simulation never sleeps, uses real storage or draws unseeded random numbers. Start reading at `raft_world`.

- `raft_world`: a Raft cluster and its clients on simulated disks and a simulated network.
- `faults`: fault plans, and their generation from a seed.
- `network`: message loss, delay, duplication, reordering and partitions.
- `disk`: asynchronous storage that can be slow or fail, and loses unsynced writes in a crash.
- `invariants`: the Raft safety properties that are checked at every step.
- `recording`: traces for validation against the TLA+ specification.
- `shrink`: reduction of a failing plan to the faults that matter.
- `tree`: the full supervision trees of several controllers, with nodes and clients.
- `workload`: replay of historical jobs under a scheduling policy, without faults.

This package may import `flurm.app`, `supervisors` and the layers below them, but not `flurm.cli` or the public API.
"""

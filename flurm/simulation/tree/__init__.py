"""Simulation of a whole cluster: controllers with real actors and storage, plus nodes and clients.

Start reading at `world`. docs/internals/simulation.md lists which parts are real and which are simulated.

- `world`: runs one fault plan and reports the result.
- `cluster`: assembles the cluster and takes it through the phases of a run.
- `plan`: generates fault plans from a seed, and shrinks them.
- `faults`: injects each kind of fault.
- `controller`: one controller's supervision tree, on a host that can lose power.
- `disk`: the real storage code on files that can lose unsynced writes.
- `network`, `listener`: message delivery, peer transport and incoming connections.
- `nodes`: node daemons.
- `clients`, `srun`: users, and the history of their requests and responses.
- `name_service`: the users and groups that the controllers know.
- `scripts`, `power_save`: site scripts that the controller runs.
- `invariants`: properties that are checked throughout the run.
- `linearizability`: checks the request history at the end.
- `site`: adds accounting, scheduling features, reconfiguration and membership changes.
- `recording`: job traces for validation against the TLA+ specification.

The import rules of `flurm.simulation` apply here too.
"""

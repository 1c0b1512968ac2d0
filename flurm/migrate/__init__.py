"""Migration from a running slurmctld (`flurm import`).

Start with `fetch`, which sends all the RPCs. `spool` reads job environments, which no RPC returns, from
StateSaveLocation. `convert` turns this data into a cluster, and `flurm.storage.bootstrap` writes the state.

May import the layers from `flurm.app` downward in pyproject.toml, but not `flurm.cli` or the Python API.
"""

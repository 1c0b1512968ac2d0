"""The parts of `flurm init`, `flurm join` and `flurm leave`.

Start with `joining`, the host's side of the join protocol. `files` creates and removes a host's files, `service` runs
its daemon, and `requests` queries and changes the cluster. The two systemd units here are templates.
"""

"""The client's side of code snapshots (`--sync`), whose format is in `protocol.code_snapshots`.

`upload` takes a snapshot at submission, and `scan` reads the entries that `selection` chooses with `git` and `ignore`.
`flurm.jobdir` unpacks it on a node. `expiry` says how long the job's directory lasts.
`origin` records the commit, and `venv` chooses and checks the job's Python environment, for which it asks `uv`.
"""

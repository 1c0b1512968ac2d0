"""The client's side of code snapshots (`--sync`), whose format is in `protocol.code_snapshots`.

`upload` takes a snapshot at submission, and `scan` reads the entries that `selection` chooses with `git` and `ignore`.
`unpack` is the program that a node runs as the job's user to fill the job's directory with `flurm.unpacking`.
`expiry` says how long that directory lasts. `origin` records the commit, and `venv` chooses the file that
describes the job's Python environment.
"""

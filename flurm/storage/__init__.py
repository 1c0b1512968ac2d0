"""A controller's durable storage: the Raft log, term and vote, snapshots and blobs.

Start with `layout`, which opens a state directory as a whole.

- `segments`, `records`, `recovery`, `writer`: the log, its record format, crash recovery and group commit.
- `hard_state`, `snapshots`: the term and vote, and periodic copies of the applied state.
- `blobs`, `packs`: job scripts and environments.
- `snapshot_transfer`, `blob_transfer`: copying between members.
- `state`, `backup`: rebuilding the cluster state, and saving it in one file.
- `damaged`, `rejoin`: setting corrupt files aside, so that they can be replaced.
- `read_only`, `check`, `dump`: inspecting a directory without changing it.
- `lock`, `files`, `errors`: the directory lock, durable file operations and exceptions.
- `owner_lock`, `trusted_paths`: locks and files in directories that other users can write, for all daemons.

All failures raise `StorageError` or a subclass. Data reported as durable is durable, and unreadable data is reported,
never skipped.

This package may import `flurm.config`, `flurm.tls`, `flurm.sched`, `flurm.otp` and the layers below them, but not
`flurm.net`.
"""

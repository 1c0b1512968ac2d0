"""`flurm cp`: `places` finds a job's files, `transfer` copies them, and `job_directories` chooses among its nodes.

`whole_saves` applies the verdict on a run's last save to a `job_source`, for every reader.
`local_edits` decides whether a download replaces a file, from the snapshot's `originals` and the `fetched_files`.
`array_download` reads ahead for the tasks of an array.
"""

"""`flurm cp`: `places` finds a job's files, `transfer` copies them, and `job_directories` chooses among its nodes.

`local_edits` decides whether a download replaces a file, from the snapshot's `originals` and the `fetched_files`.
`array_download` reads ahead for the tasks of an array.
"""

"""`flurm cp`: `transfer` passes pages between two ends, and `job_directories` finds the ends on a job's nodes.

`local_edits` decides whether a download replaces a file, from the snapshot's `originals` and the `fetched_files`.
`array_download` reads ahead for the tasks of an array.
"""

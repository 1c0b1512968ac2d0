"""A node's part in the second copies of jobs' files. `actors.flurmd.copies` drives the sending side.

    states        the state of a directory's copy, as a pure function of events
    ledger        what this node has to copy, and the decisions when and where to
    directories   one round of copying a job's directory, through the `watcher_link` to a `watcher`
    pins          the instants that `--from --now` takes, each through a watcher of its own
    short_jobs    one round of copying the directories of a user's short jobs, read by `small_trees`
    outputs       one round of copying the output of a user's jobs, read by `output_changes`
    durability    whether a directory's files are on this node's disk
    peers         requests from this daemon to holders and to the controller
    service       the holder: serves directories (`flurm.trees`) and `output_store`, and checks the caller
    scrubbing     the holder: rereads everything once a week, and `repairs` replaces what is damaged
    healing       the holder: makes the next copy after a machine is lost
    cleanup       the holder: lists and deletes copies for `flurm clean` and `job_directory_days`

`watcher`, `small_trees` and `output_changes` run as the job's user. A job's start restores a copy in
`flurm.jobdir.restore`.
"""

"""Submitting a job again, for `flurm retry` and `flurm rerun`.

`submission` gets a job's whole description from the controller, and lets a node keep it in the job's directory. Once
the controllers have dropped the description or the snapshot, `directories` recovers them from there. `overrides`
applies new options.
"""

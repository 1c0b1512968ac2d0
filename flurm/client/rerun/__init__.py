"""Submitting a job again, for `flurm retry`, `flurm rerun` and `flurm continue`.

`submission` gets a job's whole description from the controller, and lets a node keep it beside the job's directory,
from where `stored` reads it. Once the controllers have dropped the description or the snapshot, `directories` recovers
them. `overrides` applies new options. `resubmission` combines these steps, and `continuation` adds the job's files.
`continuation_checks` refuses a continuation that would fail or begin afresh, by the rules in `lost_saves`.
"""

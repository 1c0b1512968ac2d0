"""The failure history of jobs, for `flurm why`, `Job.history` and the web UI.

Start with `query`, which merges the runs that the controller and `accounting` know into a `report`, with the last lines
of each from `flurm.client.output`. `advice` draws the conclusions. All requests go through a `source`, as the asking
user.
"""

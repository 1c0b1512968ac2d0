"""The failure history of jobs, for `flurm why`, `Job.history` and the web UI.

Start with `query`, which merges the runs that the controller and `accounting` know into a `report`. `output` finds the
last lines of each run, and `advice` draws the conclusions. All requests go through a `source`, as the asking user.
`output_files` knows which file each run wrote, and `all_runs` prints those files for `flurm logs`.
"""

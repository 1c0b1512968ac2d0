"""The Python environments of jobs whose snapshot has a `uv.lock` or a requirements file.

A job's environment has two layers. The *shared* one has the dependencies, and serves all of a user's jobs with the same
`recipe`. The job's own is a virtual environment that sees the shared one, and has the packages of the job's snapshot
and whatever the job installs. `layers` joins the two, `store` says where both are and removes them, `build` is the
program that runs uv, `editables` saves it some work, and `activation` is the step of a task's setup. When the job
itself runs uv, `wrapper` keeps its packages and its lock. Everything runs as the job's user.
"""

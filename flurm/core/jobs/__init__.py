"""The state machine rules for jobs: submission, updates, dependencies, start and completion.

Start with `lifecycle` for the job states, then read `submission` and `plans`.

May import only `flurm.core` and `flurm.util`.
"""

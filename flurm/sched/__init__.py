"""The scheduler: decides which pending jobs start, on which nodes, and why the others wait.

Start with `plan`, which runs one scheduling cycle over the order from `queue` and `ranking`. For each job, `job_start`
uses `eligibility`, `backfill` and `preemption`. `policies` is the plugin interface. The subpackages hold the
controller's short cycles (`incremental`), fair share (`priority`), data kept between cycles (`cache`), and explanations
and forecasts (`diagnostics`).

May import `flurm.core` and the other layers below `flurm.sched` in pyproject.toml, but not `flurm.otp`, `flurm.config`,
`flurm.bridge` or `actors`.
"""

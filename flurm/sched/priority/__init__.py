"""Fair share and the periodic recalculation of job priorities.

Start with `decay`, the periodic update. `fair_tree` computes the fair-share factors of associations. The multifactor
formula itself is in `flurm.core.policy.priority`.

May import `flurm.sched` and the layers below it, chiefly `flurm.core`.
"""

"""Power saving: power nodes up and down with demand (docs/administration/power-saving.md).

    up --idle for SuspendTime, or POWER_DOWN--> POWERING_DOWN --SuspendTimeout--> POWERED_DOWN
    POWERED_DOWN --a job, or POWER_UP--> POWERING_UP --daemon registers--> up
    POWERING_UP --ResumeTimeout--> POWERED_DOWN and DOWN; its jobs lose it

Nodes that are powered down or powering up can be allocated, but running nodes are preferred. All state is replicated,
including the programs to run (`flurm.core.scripts.prolog_epilog`), so a new leader continues where the old one stopped.
The package is inactive without `Settings.power`.

Start with `power_save`, the periodic tick. `states` has the transitions of one node, `idle` selects nodes to power
down, `jobs` handles jobs that wait for nodes, and `max_powered` limits how many nodes are on.

May import only `flurm.core` and `flurm.util`.
"""

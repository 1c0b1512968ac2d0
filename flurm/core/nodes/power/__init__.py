"""Nodes that come and go with demand (docs/administration/power-saving.md).

    up --idle for SuspendTime, or POWER_DOWN--> POWERING_DOWN --SuspendTimeout--> POWERED_DOWN
    POWERED_DOWN --a job, or POWER_UP--> POWERING_UP --its daemon registers--> up
    POWERING_UP --ResumeTimeout--> POWERED_DOWN and DOWN; its jobs have lost it

A node that is powered down or on its way up is given to jobs like any other, but after those. `states` is what becomes
of one node, `idle` which ones are no longer needed, `jobs` how a job waits for its nodes, `ceiling` how many may be on,
and `rounds` moves all of them on when the clock shows that something is due. All is replicated state, programs too
(`flurm.core.around.programs`), so a new leader goes on where the old one was. Without `Settings.power` nothing here
looks at a node.
"""

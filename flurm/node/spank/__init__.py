"""SPANK: a site's plugins in C, as they were built for Slurm (docs/administration/spank.md).

A plugin is a shared library with *hooks*, which are called at points in a job's life, and it calls back for what it
wants to know or change. It may crash, hang or change the process that it is in, so no daemon and no step manager ever
loads one:

    interface.c, library   the functions that plugins call; loading
    stack, answers         the plugins of one process, their hooks and options; what they are answered
    wishes                 what a launch has for them, as a part of the step's plan
    host, steps            remote context: the process that has them and forks the tasks; its manager's side
    aside, around          slurmd and job_script context: a process for each; the daemon's side

srun, sbatch and salloc load them by themselves (`flurm.client.plugins`).
"""

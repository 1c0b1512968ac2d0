"""Support for SPANK plugins that were built for Slurm (docs/administration/site-scripts.md).

A plugin is a shared library whose hooks are called at points in a job's life and which calls back to read or change the
job. It can crash, hang or alter its process, so neither flurmd nor a stepd ever loads one. `flurm.slurm.spank` does the
loading.

    launch_options                the plugin data in a step's plan
    host, steps                   remote context: the process that loads plugins and forks tasks; the stepd's side
    helper_process, daemon_side   slurmd and job_script contexts: a process for each; flurmd's side

srun, sbatch and salloc load plugins themselves (`flurm.client.spank`). Only `launch_options` and `daemon_side` run in
flurmd.
"""

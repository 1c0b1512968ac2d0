"""The Lua runtime and the `slurm` table for job_submit, cli_filter and burst_buffer scripts."""

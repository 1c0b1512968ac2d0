"""The `sbatch` command. Start with `command`; `request` builds the job description."""

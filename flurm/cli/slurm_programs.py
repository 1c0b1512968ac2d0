"""The Slurm programs that `flurm NAME` replaces."""

CLIENT_COMMANDS = (
    "sbatch", "srun", "salloc", "sattach", "sbcast", "squeue", "sinfo", "scancel", "scontrol",
    "sacct", "sacctmgr", "sreport", "sshare", "sprio", "scrontab", "sstat", "sdiag", "strigger",
)  # fmt: skip
DAEMON_COMMANDS = {name: f"flurm.cli.{name}" for name in ("slurmctld", "slurmd", "slurmdbd")}
"""Module of each daemon that takes Slurm's command line."""

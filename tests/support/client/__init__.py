"""Support for tests of FLURM's implementations of Slurm's commands, such as sbatch, squeue and scontrol."""

#!/bin/bash
#SBATCH --nodes=2 --ntasks-per-node=1 --mem=2G --time=1:00:00
#SBATCH --output=train-%j.out
#FLURM --retries=10 --fence
#FLURM --stall-timeout=2m --heartbeat-file=heartbeat-%j

export OMP_NUM_THREADS=${SLURM_CPUS_PER_TASK:-1}

srun --kill-on-bad-exit torchrun --nproc-per-node=1 train.py "train-${FLURM_FIRST_JOB_ID:-$SLURM_JOB_ID}" "$@"

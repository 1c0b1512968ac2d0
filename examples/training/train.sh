#!/bin/bash
#SBATCH --nodes=2 --ntasks-per-node=1 --mem=2G --time=1:00:00
#SBATCH --output=train-%j.out
#FLURM --retries=10 --fence
#FLURM --stall-timeout=2m --heartbeat-file=heartbeat-%j

export OMP_NUM_THREADS=${SLURM_CPUS_PER_TASK:-1}
export MASTER_PORT=${MASTER_PORT:-$((20000 + SLURM_JOB_ID % 10000))}

# The single quotes leave the variables to each node.
srun --kill-on-bad-exit bash -c '
    exec torchrun --nnodes=$SLURM_NNODES --node-rank=$SLURM_NODEID --nproc-per-node=1 \
        --master-addr=$SLURM_LAUNCH_NODE_IPADDR --master-port=$MASTER_PORT "$@"
' torchrun train.py "train-${FLURM_FIRST_JOB_ID:-$SLURM_JOB_ID}" "$@"

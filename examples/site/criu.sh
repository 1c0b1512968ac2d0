#!/bin/bash
#SBATCH --signal=B:USR1@60 --requeue --open-mode=append
# Runs its arguments as a program, which CRIU checkpoints when the job is warned and restores in the next run.
images=images.$SLURM_JOB_ID
if [ -d $images ]; then
    criu restore --images-dir $images --manage-cgroups=ignore &
else
    mkdir $images
    setsid "$@" < /dev/null >> program.$SLURM_JOB_ID 2>&1 &
    echo $! > $images/pid
fi
trap 'criu dump --images-dir $images --manage-cgroups=ignore --tree $(cat $images/pid) && scontrol requeue $SLURM_JOB_ID' USR1
wait $!

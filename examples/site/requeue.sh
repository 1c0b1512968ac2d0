#!/bin/bash
#SBATCH --signal=B:USR1@60 --requeue --open-mode=append
# Saves its progress and requeues itself when it is warned. The argument is the number of work items.
state=state.$SLURM_JOB_ID
trap 'must_stop=1' USR1
for ((step = $(cat $state 2> /dev/null || echo 1); step <= $1; step++)); do
    if [ "$must_stop" ]; then
        echo $step > $state.new && mv $state.new $state && scontrol requeue $SLURM_JOB_ID
        exit
    fi
    sleep 1; echo $step        # process one work item
done

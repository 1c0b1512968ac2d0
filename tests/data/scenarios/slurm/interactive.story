# Site settings for interactive jobs.
conf LaunchParameters=use_interactive_step
conf InteractiveStepOptions="--interactive --preserve-env /mnt/alice/shell"
conf InactiveLimit=6
conf KillOnBadExit=1
conf WaitTime=2
nodes flurmd slurmd

## the_shell_is_on_the_first_node_and_takes_nothing
file alice shell
    #!/bin/sh
    echo $SLURMD_NODENAME $SLURM_STEP_ID $SLURM_NTASKS
    squeue -h -s -o '%i %j %N'
    srun -l sh -c 'echo $SLURMD_NODENAME $SLURM_STEP_ID' | sort
    srun --interactive true 2>&1
    exit 3
alice: salloc -Q -w n[2-3] -n4

## tasks_end_with_each_other [thorough]
alice: srun -n2 sh -c '[ $SLURM_PROCID = 0 ] && exit 4; exec sleep 60' 2>&1 | grep task | sort
alice: srun -n2 sh -c '[ $SLURM_PROCID = 0 ] || exec sleep 60' 2>&1 | grep First

## who_is_gone_loses_his_allocation [thorough]
A = alice: salloc -J gone sh -c 'echo $SLURM_JOB_ID; kill -9 $PPID' 2>/dev/null | cat
alice: salloc -J there sleep 100 >/dev/null 2>&1 & salloc -Q -J left --no-shell
wait $A TIMEOUT
alice: squeue -h -t all -n gone,there,left -S j -o '%j %T %r'

# Interactive allocations: salloc, and srun outside a job.
nodes flurmd slurmd

## srun_from_nothing
file alice interrupted.sh
    timeout -s INT 50 "$@" > said 2>&1 &
    until grep -sq queued said || ! kill -0 $! 2> /dev/null; do sleep 0.1; done
    kill -INT $! 2> /dev/null; wait; grep -v 'revoked\|Force\|aborted' said | sort
alice: srun hostname
alice: srun -w n[1-2] -l sh -c 'echo $SLURMD_NODENAME $SLURM_JOB_NUM_NODES' | sort
until idle in alice: squeue -h | grep . || echo idle
alice: srun -n 1 sh -c 'exit 3'
alice: srun -p no-such-partition true
@22.05 alice: bash interrupted.sh srun -N 9 true
@24.11 alice: bash interrupted.sh srun -N 9 true
alice: srun -n 1 -w n1 -J named sh -c 'squeue -h -o "%j|%T|%N|%C" -j $SLURM_JOB_ID'
alice: srun -Q -n 1 sh -c 'scontrol show job $SLURM_JOB_ID | grep -oE "(BatchFlag|Requeue|JobState|Command|WorkDir)=[^ ]*"'

## salloc
file alice interrupted.sh
    timeout -s INT 50 "$@" > said 2>&1 &
    until grep -sq queued said || ! kill -0 $! 2> /dev/null; do sleep 0.1; done
    kill -INT $! 2> /dev/null; wait; grep -v 'revoked\|Force\|aborted' said | sort
alice: salloc -n 1 sh -c 'srun hostname; echo in $SLURM_JOB_NUM_NODES $SLURM_JOB_NODELIST $SLURM_NTASKS' 2>&1 | grep -v revoked
alice: salloc -N 2 -J two sh -c 'squeue -h -o "%j|%T|%N|%C" -j $SLURM_JOB_ID; exit 5' 2> log; echo $?; grep -v revoked log
A = alice: salloc --no-shell -n 1 -w n3 2>&1 | sed 's/Granted/granted/'
alice: squeue -h -o "%T|%N" -j $A
alice: srun --jobid=$A hostname
alice: scancel $A
wait $A CANCELLED
@22.05 alice: bash interrupted.sh salloc -n 99 true
@24.11 alice: bash interrupted.sh salloc -n 99 true

## who_waits_is_told
file alice interrupted.sh
    timeout -s INT 50 "$@" > said 2>&1 &
    until grep -sq queued said || ! kill -0 $! 2> /dev/null; do sleep 0.1; done
    kill -INT $! 2> /dev/null; wait; grep -v 'revoked\|Force\|aborted' said | sort
A = alice: sbatch -N 4 --exclusive --wrap 'until grep -sq queued told; do sleep 0.1; done'
wait $A RUNNING
alice: srun -w n1 sh -c 'echo ran on $SLURMD_NODENAME' 2> told && cat told >&2
A = alice: sbatch -N 4 --exclusive --wrap 'sleep 60'
wait $A RUNNING
alice: srun --immediate -w n1 true
alice: bash interrupted.sh salloc -w n1 true
alice: squeue -h -t PD -o %i

## ends_from_outside
file alice job.sh
    #!/bin/bash
    salloc -J gone -w n2 sleep 4 > log 2>&1; echo "is $?" >> log
alice: chmod +x job.sh; ./job.sh < /dev/null > /dev/null 2>&1 &
until RUNNING in alice: squeue -h -n gone -o %T
alice: scancel -n gone
until is in alice: grep ^is log
alice: grep -v revoked log | sort

## ends_before_it_begins
file alice job.sh
    #!/bin/bash
    $1 -J gone -w n2 sleep 60 > log 2>&1; echo "is $?" >> log
A = alice: sbatch -N 4 --exclusive --wrap 'sleep 300'
wait $A RUNNING
alice: chmod +x job.sh; ./job.sh salloc < /dev/null > /dev/null 2>&1 &
until queued in alice: grep -so queued log
alice: scancel -n gone
until is in alice: grep ^is log
alice: grep -v revoked log | sort; rm log
alice: ./job.sh srun < /dev/null > /dev/null 2>&1 &
until queued in alice: grep -so queued log
alice: scancel -n gone
until is in alice: grep ^is log
alice: grep -v revoked log | sort

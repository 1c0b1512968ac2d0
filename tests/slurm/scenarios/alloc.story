# Allocations that somebody waits for: salloc, and srun outside of a job.
nodes flurmd slurmd

## srun_from_nothing
alice: srun hostname
alice: srun -w n[1-2] -l sh -c 'echo $SLURMD_NODENAME $SLURM_JOB_NUM_NODES' | sort
until idle in alice: squeue -h | grep . || echo idle
alice: srun -n 1 sh -c 'exit 3'
alice: srun -p no-such-partition true
@22.05 alice: timeout -s INT 2 srun -N 9 true 2>&1 | grep -v 'revoked\|Force\|aborted' | sort
@24.11 alice: timeout -s INT 2 srun -N 9 true 2>&1 | grep -v 'revoked\|Force\|aborted' | sort
alice: srun -n 1 -w n1 -J named sh -c 'squeue -h -o "%j|%T|%N|%C" -j $SLURM_JOB_ID'
alice: srun -Q -n 1 sh -c 'scontrol show job $SLURM_JOB_ID | grep -oE "(BatchFlag|Requeue|JobState|Command|WorkDir)=[^ ]*"'

## salloc
alice: salloc -n 1 sh -c 'srun hostname; echo in $SLURM_JOB_NUM_NODES $SLURM_JOB_NODELIST $SLURM_NTASKS' 2>&1 | grep -v revoked
alice: salloc -N 2 -J two sh -c 'squeue -h -o "%j|%T|%N|%C" -j $SLURM_JOB_ID; exit 5' 2> log; echo $?; grep -v revoked log
A = alice: salloc --no-shell -n 1 -w n3 2>&1 | sed 's/Granted/granted/'
alice: squeue -h -o "%T|%N" -j $A
alice: srun --jobid=$A hostname
alice: scancel $A
wait $A CANCELLED
@22.05 alice: timeout -s INT 5 salloc -n 99 true 2>&1 | grep -v 'revoked\|Force\|aborted' | sort
@24.11 alice: timeout -s INT 5 salloc -n 99 true 2>&1 | grep -v 'revoked\|Force\|aborted' | sort

## who_waits_is_told
A = alice: sbatch -N 4 --exclusive --wrap 'sleep 3'
wait $A RUNNING
alice: srun -w n1 sh -c 'echo ran on $SLURMD_NODENAME'
A = alice: sbatch -N 4 --exclusive --wrap 'sleep 60'
wait $A RUNNING
alice: srun --immediate -w n1 true
alice: timeout -s INT 2 salloc -w n1 true 2>&1 | grep -v 'revoked\|Force\|aborted' | sort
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

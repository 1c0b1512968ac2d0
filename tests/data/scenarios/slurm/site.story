# Site-wide job settings, and partitions with their own limits and priorities.
conf DisableRootJobs=YES
conf JobRequeue=0
conf KillWait=4
conf Licenses=lic:2
conf MaxArraySize=11
conf SchedulerParameters=batch_sched_delay=0,sched_min_interval=0,bf_interval=1,enable_user_top
conf DependencyParameters=kill_invalid_depend
conf PartitionName=pairs Nodes=n[1-4] MinNodes=2 DefaultTime=3 MaxTime=7
conf PartitionName=first Nodes=n[1-4] PriorityTier=9
conf PartitionName=closed Nodes=n[1-4] RootOnly=YES
conf PartitionName=users Nodes=n[1-4] DisableRootJobs=YES
conf PartitionName=unseen Nodes=n[1-4] Hidden=YES
conf PartitionName=few Nodes=n[1-4] AllowGroups=bob

## root_has_no_jobs
root: sbatch --wrap true
root: sbatch -p users --wrap true
alice: sbatch -p closed --wrap true

## jobs_begin_once
A = alice: sbatch --wrap 'sleep 60'
B = alice: sbatch --requeue --wrap 'sleep 60'
wait $A RUNNING
wait $B RUNNING
alice: scontrol requeue $A
alice: scontrol requeue $B
alice: for j in $A $B; do scontrol show job $j | grep -o 'Requeue=.'; done

## time_to_end
file alice stays.sh
    #!/bin/bash
    trap '' TERM
    echo ready
    while :; do sleep 0.1; done
# A busy machine makes the wait longer, never shorter.
file alice timed-cancel.sh
    #!/bin/bash
    began_ms=$(date +%s%3N)
    scancel $1
    while [ "$(squeue -h -t all -j $1 -o %T)" = COMPLETING ]; do sleep 0.1; done
    took_ms=$(($(date +%s%3N) - began_ms))
    if ((took_ms > 3500)); then echo it had its time; else echo it had $took_ms ms; fi
A = alice: sbatch stays.sh
until ready in alice: cat slurm-$A.out
alice: ./timed-cancel.sh $A; squeue -h -t all -j $A -o %T

## licenses
A = alice: sbatch -L lic:2 --wrap 'sleep 60'
wait $A RUNNING
B = alice: sbatch -L lic --wrap 'sleep 60'
wait $B PENDING Licenses
alice: sbatch -L lic:3 --wrap 'sleep 60'
alice: sbatch -L other --wrap 'sleep 60'
alice: scontrol show licenses

## size_of_arrays
alice: sbatch --array=0-11 --wrap 'sleep 60'
A = alice: sbatch -H --array=0-10 --wrap 'sleep 60'
alice: squeue -h -o '%i|%T'

## first_of_all
A = alice: sbatch -b now+1hour --wrap 'sleep 60'
B = alice: sbatch -b now+1hour --wrap 'sleep 60'
alice: scontrol top $B
alice: squeue -h -S -p -o %i

## never_to_begin
A = alice: sbatch --wrap 'exit 3'
wait $A FAILED
B = alice: sbatch -d afterok:$A --wrap 'sleep 60'
wait $B CANCELLED
alice: squeue -h -t all -j $B -o '%T|%r'

## limits_of_a_partition
A = alice: sbatch -H -p pairs --wrap 'sleep 60'
alice: squeue -h -j $A -o '%l|%D'
B = alice: sbatch -p pairs -N 1 -t 8 --wrap 'sleep 60'
C = alice: sbatch -p pairs -N 1 --wrap 'sleep 60'
wait $B PENDING PartitionNodeLimit
wait $C PENDING PartitionNodeLimit
alice: squeue -h -S i -o '%i|%l|%D|%T|%r'

## order_of_partitions
A = alice: sbatch --exclusive -N 4 --wrap 'sleep 60'
wait $A RUNNING
B = alice: sbatch --exclusive -N 4 --wrap 'sleep 60'
wait $B PENDING Resources
C = alice: sbatch -p first --exclusive -N 4 --wrap 'sleep 60'
wait $C PENDING Resources
alice: scancel $A
wait $C RUNNING
alice: squeue -h -S i -o '%i|%P|%T|%r'

## partitions_of_others
@22.05 alice: sbatch -H -p few --wrap true
A = bob: sbatch -H -p few --wrap true
B = alice: sbatch -H -p unseen --wrap true
alice: sinfo -h -o %R | sort -u
alice: sinfo -a -h -o %R | sort -u
alice: squeue -h -o '%i|%P'
alice: squeue -a -h -S i -o '%i|%P'

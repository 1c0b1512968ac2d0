# Cluster-wide settings: limits, when violations are reported, and exit codes that requeue a job.
conf EnforcePartLimits=ALL
conf MaxMemPerNode=500
conf RequeueExit=1-3,5
conf RequeueExitHold=6
conf PartitionName=cpu50 Nodes=n[1-4] MaxMemPerCPU=50
conf PartitionName=node50 Nodes=n[1-4] MaxMemPerNode=50
conf PartitionName=small Nodes=n[1-4] MaxNodes=2
conf PartitionName=closed Nodes=n[1-4] State=INACTIVE Alternate=debug

## what_a_partition_never_takes
alice: sbatch -p node50 --mem=100 --wrap 'sleep 60'
alice: sbatch -p node50,debug --mem=100 --wrap 'sleep 60'
alice: sbatch -t 500 --wrap 'sleep 60'
alice: sbatch -p debug,long -t 500 --wrap 'sleep 60'
alice: sbatch -p small -N 3 --wrap 'sleep 60'
alice: sbatch -p small,debug -N 3 --wrap 'sleep 60'
alice: sbatch -p small -N 1-3 --wrap 'sleep 60'
alice: sbatch -p debug -n 9 --wrap 'sleep 60'

## the_site_limits_memory
alice: sbatch --mem=501 --wrap 'sleep 60'
A = alice: sbatch --mem=500 --wrap 'sleep 60'
B = alice: sbatch -p cpu50 --mem-per-cpu=100 --wrap 'sleep 60'
wait $A RUNNING
wait $B RUNNING
alice: squeue -h -S i -o '%i|%P|%T|%r|%C|%m|%D'

## held_jobs_are_told_too
alice: sbatch -H -p node50 --mem=100 --wrap 'sleep 60'
alice: sbatch -H -t 500 --wrap 'sleep 60'
alice: squeue -h -S i -o '%i|%P|%T|%r'

## exit_codes_that_begin_anew
A = alice: sbatch --wrap 'exit 5'
wait $A PENDING BeginTime
alice: scontrol show job $A | grep -oE '(JobState|Reason|Restarts|ExitCode)=[^ ]*'
B = alice: sbatch --wrap 'exit 6'
wait $B SPECIAL_EXIT JobHeldUser
alice: squeue -h -j $B -o '%i|%T|%t|%r'
alice: scontrol show job $B | grep -oE '(JobState|Reason|Restarts|ExitCode|Priority)=[^ ]*'
alice: scontrol release $B
wait $B PENDING BeginTime
alice: squeue -h -j $B -o '%i|%T|%t|%r'
C = alice: sbatch --wrap 'exit 7'
wait $C FAILED

## requeued_with_a_special_exit
A = alice: sbatch --wrap 'exit 7'
wait $A FAILED
alice: scontrol requeue incomplete $A
alice: squeue -h -t all -j $A -o '%i|%T|%r'
alice: scontrol requeuehold State=SpecialExit $A
alice: squeue -h -j $A -o '%i|%T|%t|%r'
alice: scontrol show job $A | grep -oE '(JobState|Reason|Restarts|ExitCode)=[^ ]*'
alice: scontrol release $A
wait $A PENDING BeginTime
alice: squeue -h -j $A -o '%i|%T|%t|%r'

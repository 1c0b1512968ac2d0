# A job that no node can start: the prolog fails everywhere.
conf MaxBatchRequeue=2
conf Prolog=/bin/false
conf SchedulerParameters=nohold_on_prolog_fail,batch_sched_delay=0,sched_min_interval=0,bf_interval=1

## held_after_so_many_launches [24.11 26.05 fresh]
A = alice: sbatch --wrap true
until Restarts=1 in alice: scontrol show job $A
wait $A PENDING BeginTime
alice: scontrol show job $A | grep -o 'BatchFlag=.'
root: scontrol update jobid=$A starttime=now
until HOLD in alice: squeue -h -j $A -o %T
alice: squeue -h -j $A -o '%T|%r'
alice: scontrol show job $A | grep -oE '(BatchFlag|Restarts|Priority|Reason)=[^ ]*'

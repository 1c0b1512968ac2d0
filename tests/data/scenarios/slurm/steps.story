# srun in a job: step allocation, waiting for resources, rejection and termination.
nodes slurmd flurmd

## in_a_batch_job
file alice job.sh
    #!/bin/bash
    t() { srun "$@" >said 2>&1; echo "exit $?"; grep -v 'tep creat' said | sort; }
    srun hostname
    t -l sh -c 'echo $SLURMD_NODENAME $SLURM_STEP_ID'
    t -n2 -l sh -c 'exit $((3 * SLURM_PROCID))'
    t -w n1 -n1 cat <<<'from the script'
    t -w n1 -n1 sh -c 'kill -9 $$'
    t -w n1 -n1 nosuch
A = alice: sbatch -N2 -n4 -o out job.sh
wait $A COMPLETED
alice: cat out
alice: scontrol show job -d $A | grep ExitCode

## places
file alice places.sh
    #!/bin/bash
    t() { echo "srun $*"; srun -l "$@" sh -c 'echo $SLURMD_NODENAME $SLURM_CPUS_ON_NODE $SLURM_STEP_TASKS_PER_NODE' 2>&1 | grep -v 'created\|retrying' | sort; }
    t -w n1 -n1; t -x n1 -N1 -n1; t -r1 -N1 -n1; t -N2 -n2; t -n2 -c2
    t -n3; t -n3 -m cyclic; t -m plane=1; t -O -n8
    t -w n2 -n1 --exact; t --exact -n3; t -w n1 -n1 --overlap; t -w n1 -n1 --exclusive
    t -n5; t -N1; t -N3 -n3; t -w n9 -n1; t -n1 --mem=5000
A = alice: sbatch -N2 -n4 --mem=400 -o out places.sh
wait $A COMPLETED
alice: cat out

## several_at_once
file alice several.sh
    #!/bin/bash
    for i in 1 2; do srun -n1 --mem=100 --exact sh -c 'touch "here$0"; while [ ! -e here1 ] || [ ! -e here2 ]; do sleep 0.05; done' $i & done
    wait
    srun sh -c 'touch begun; while [ ! -e go ]; do sleep 0.05; done' &
    while [ ! -e begun ]; do sleep 0.05; done
    srun -n1 --mem=100 echo second 2>said &
    for i in $(seq 50); do scontrol show step $SLURM_JOB_ID | grep -q PENDING && break; sleep 0.1; done
    scontrol show step $SLURM_JOB_ID | grep -c PENDING
    srun -I -n1 true; echo "exit $?"
    touch go; wait
    grep -c created said
A = alice: sbatch -N1 -n2 --mem=400 -o out several.sh
wait $A COMPLETED
alice: cat out
@22.05 alice: cat said

## shown_and_cancelled
hide StartTime=(\S+)
hide SrunHost:Pid=ctl:(\d+)
hide AT (\S+) 
A = alice: sbatch -N2 -n4 --wrap 'sleep 60'
wait $A RUNNING
alice: srun --jobid=$A -J mine sh -c 'touch ready; exec sleep 60' >/dev/null 2>err & until [ -e ready ]; do sleep 0.05; done; squeue -h -s -j $A -o '%i %j %P %u %N'; scontrol show step $A.0; scontrol show step $A.9; scancel $A.0; wait; grep -v ERR err | grep -o 'task.*\|Job step aborted' | sort -u
alice: scancel $A.0
alice: scancel $A.9
alice: srun --jobid=$A -w n1 -n1 sh -c 'trap "exit 5" USR1; touch trapped; while :; do sleep 0.05; done' 2>/dev/null & until [ -e trapped ]; do sleep 0.05; done; scancel -s USR1 $A.1 2>/dev/null; wait $!; echo $?
bob: srun --jobid=$A true
root: srun --jobid=$A true
alice: scancel $A; until [ -z "$(squeue -h -j $A)" ]; do sleep 0.1; done; srun --jobid=$A true

## time_limits
hide StartTime=(\S+)
A = alice: sbatch -n2 -t 5 --wrap 'sleep 60'
wait $A RUNNING
alice: srun --jobid=$A -n1 -t 2 sh -c 'touch timed; sleep 60' >/dev/null 2>&1 & until [ -e timed ]; do sleep 0.05; done; scontrol show step $A.0 | head -n 1
alice: scontrol update stepid=$A.0 timelimit=30; scontrol show step $A.0 | head -n 1
alice: scontrol update stepid=$A timelimit=3; scontrol show step $A.0 | head -n 1
bob: scontrol update stepid=$A.0 timelimit=1
alice: scontrol update stepid=$A.7 timelimit=1

## files_sent_to_the_nodes
A = alice: sbatch -N2 -n2 --wrap 'sleep 60'
wait $A RUNNING
alice: echo hello >sent; sbcast -f -j $A sent /mnt/alice/copy; echo $?; cat copy
alice: srun --jobid=$A --bcast=/mnt/alice/binary -n2 /bin/echo ran; ls binary
bob: sbcast -j $A /etc/hostname /mnt/bob/copy
alice: sbcast -j $A.7 sent /mnt/alice/copy

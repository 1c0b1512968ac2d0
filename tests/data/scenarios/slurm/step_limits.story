# Limits on steps per job, tasks per node and message fan-out.
conf MaxStepCount=3
conf MaxTasksPerNode=4
conf TreeWidth=1
nodes slurmd flurmd

## of_steps_and_tasks
file alice job.sh
    #!/bin/bash
    t() { srun "$@" >said 2>&1; echo "exit $?"; grep -v 'tep creat' said | sort; }
    t -O -n5 true
    t -O -n4 true
    t true
    t true
    t true
    t true
A = alice: sbatch -n2 -o out job.sh
wait $A COMPLETED
alice: cat out

## a_launch_is_handed_on_from_node_to_node
alice: srun -N4 -l --mpi=pmi2 sh -c 'echo $SLURMD_NODENAME $PMI_RANK $PMI_SIZE' | sort

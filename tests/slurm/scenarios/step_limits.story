# How many steps a job may have, and how many tasks a node.
conf MaxStepCount=3
conf MaxTasksPerNode=4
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

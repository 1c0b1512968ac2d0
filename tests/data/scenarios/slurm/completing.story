# While a job is completing, its partition waits for all of the job's nodes.
conf CompleteWait=60
conf Epilog=/mnt/root/epilog.sh

## complete_wait
file root epilog.sh
    #!/bin/sh
    until [ -e /mnt/root/seen ]; do sleep 0.1; done
root: chmod 755 epilog.sh
A = alice: sbatch -w n3 --wrap true
until COMPLETING in alice: squeue -h -t all -o %T
B = alice: sbatch -w n1 --wrap 'sleep 300'
root: sleep 2; squeue -h -S i -t all -o '%i|%T|%N'; touch seen
wait $B RUNNING
alice: squeue -h -S i -t all -o '%i|%T|%N'

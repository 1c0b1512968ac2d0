# MaxCPUsPerSocket, added after 22.05. Each node has one socket with two cores.
conf PartitionName=half Nodes=n[1-2] MaxCPUsPerSocket=1

## max_cpus_per_socket [24.11 26.05]
A = alice: sbatch -p half -w n1 --wrap 'sleep 300'
wait $A RUNNING
B = alice: sbatch -p half -w n1 --wrap 'sleep 300'
C = alice: sbatch -p debug -w n1 --wrap 'sleep 300'
wait $C RUNNING
wait $B PENDING Resources
alice: sbatch -p half -n 3 --wrap 'sleep 300'
alice: sbatch -p half -c 2 --wrap 'sleep 300'
alice: squeue -h -S i -o '%i|%P|%T|%r|%N'
root: scancel $A
wait $B RUNNING

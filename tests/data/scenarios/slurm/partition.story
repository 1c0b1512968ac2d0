# PartitionName options. The cluster has one partition for each option.
conf PartitionName=node50 Nodes=n[1-4] MaxMemPerNode=50
conf PartitionName=cpu50 Nodes=n[1-4] MaxMemPerCPU=50
conf PartitionName=one Nodes=n[1-4] MaxCPUsPerNode=1
conf PartitionName=two Nodes=n[1-4] OverSubscribe=FORCE:2
conf PartitionName=may Nodes=n[1-4] OverSubscribe=YES:2
conf PartitionName=alone Nodes=n[1-4] OverSubscribe=EXCLUSIVE
conf PartitionName=owned Nodes=n[1-4] ExclusiveUser=YES
conf PartitionName=spread Nodes=n[1-4] LLN=YES
conf PartitionName=closed Nodes=n[1-4] State=INACTIVE Alternate=debug
conf PartitionName=drains Nodes=n[1-4] State=DRAIN Alternate=debug
conf PartitionName=stopped Nodes=n[1-4] State=DOWN Alternate=debug

## max_mem_per_node
A = alice: sbatch -p node50 --mem=100 --wrap 'sleep 60'
B = alice: sbatch -p node50 --mem-per-cpu=100 --wrap 'sleep 60'
C = alice: sbatch -p node50 --wrap 'sleep 60'
D = alice: sbatch -p node50 --mem=0 --wrap 'sleep 60'
E = alice: sbatch -p node50 --mem=50 --wrap 'sleep 60'
F = alice: sbatch -p node50 --mem-per-cpu=30 -n 2 -N 2 --wrap 'sleep 60'
G = alice: sbatch -p node50,debug --mem=100 --wrap 'sleep 60'
wait $A PENDING MaxMemPerLimit
wait $B PENDING MaxMemPerLimit
wait $C PENDING MaxMemPerLimit
wait $D PENDING MaxMemPerLimit
wait $E RUNNING
wait $F RUNNING
wait $G RUNNING
alice: squeue -h -S i -o '%i|%P|%T|%r|%C|%m|%D'

## max_mem_per_cpu_costs_cpus
A = alice: sbatch -p cpu50 --mem-per-cpu=100 --wrap 'env | grep -E "SLURM_(CPUS|MEM|NTASKS|TASKS)" | sort; sleep 60'
B = alice: sbatch -p cpu50 --mem=100 --wrap 'env | grep -E "SLURM_(CPUS|MEM|NTASKS|TASKS)" | sort; sleep 60'
C = alice: sbatch -p cpu50 --wrap 'sleep 60'
wait $A RUNNING
wait $B RUNNING
wait $C RUNNING
alice: squeue -h -S i -o '%i|%P|%T|%r|%C|%m|%D'
alice: for j in $A $C; do scontrol show job $j | grep -oE '(NumCPUs|CPUs/Task|MinCPUsNode|MinMemoryCPU)=[^ ]*'; done
alice: scontrol show job $B | grep -oE '(NumCPUs|MinCPUsNode|MinMemoryNode)=[^ ]*'
until SLURM_MEM in alice: cat slurm-$A.out
until SLURM_MEM in alice: cat slurm-$B.out
alice: cat slurm-$A.out; grep -v TASKS slurm-$B.out

## max_mem_per_cpu_with_tasks
A = alice: sbatch -p cpu50 --mem-per-cpu=100 -n 2 --wrap 'sleep 60'
wait $A RUNNING
alice: squeue -h -S i -o '%i|%P|%T|%r|%C|%m|%D'
alice: sbatch -p cpu50 --mem-per-cpu=75 -c 2 --wrap 'sleep 60'
alice: sbatch -p cpu50 --mem-per-cpu=200 --wrap 'sleep 60'
alice: sbatch -p cpu50 --mem=101 --wrap 'sleep 60'

## max_cpus_per_node
A = alice: sbatch -p one -n 2 --wrap 'sleep 60'
wait $A RUNNING
alice: squeue -h -S i -o '%i|%P|%T|%r|%C|%m|%N'
alice: sbatch -p one -c 2 --wrap 'sleep 60'

## max_cpus_per_node_of_all_jobs
A = alice: sbatch -p one -w n1 --wrap 'sleep 300'
wait $A RUNNING
B = alice: sbatch -p one -w n1 --wrap 'sleep 300'
C = alice: sbatch -p debug -w n1 --wrap 'sleep 300'
wait $C RUNNING
wait $B PENDING Resources
alice: sbatch -p one -n 5 --wrap 'sleep 300'
@22.05 until PartitionConfig in alice: squeue -h -o %r
@26.05 until PartitionConfig in alice: squeue -h -o %r
alice: squeue -h -S i -o '%i|%P|%T|%r|%N'
root: scancel $A
wait $B RUNNING

## oversubscribe_force
A = alice: sbatch -p two -n 2 -w n1 --mem=10 --wrap 'sleep 60'
wait $A RUNNING
B = alice: sbatch -p two -n 2 -w n1 --mem=10 --wrap 'sleep 60'
wait $B RUNNING
C = alice: sbatch -p two -n 2 -w n1 --mem=10 --wrap 'sleep 60'
wait $C PENDING Resources
alice: squeue -h -S i -o '%i|%P|%T|%r|%C|%m|%N|%h'
alice: scontrol show node n1 | grep -oE '(CPUAlloc|AllocMem|State|AllocTRES)=[^ ]*'
alice: sinfo -h -N -n n1 -p two -o '%N %C %T'
alice: scontrol -d show job $B | grep -oE '(CPU_IDs|OverSubscribe)=[^ ]*'
alice: scancel $A
wait $C RUNNING
alice: squeue -h -S i -o '%i|%P|%T|%r|%C|%m|%N|%h'

## oversubscribe_takes_free_cpus_first
A = alice: sbatch -p two -n 1 --mem=10 --wrap 'sleep 60'
wait $A RUNNING
B = alice: sbatch -p two -n 1 --mem=10 --wrap 'sleep 60'
wait $B RUNNING
C = alice: sbatch -p two -n 2 --mem=10 --wrap 'sleep 60'
wait $C RUNNING
D = alice: sbatch -p two -n 1 --exclusive --mem=10 --wrap 'sleep 60'
wait $D RUNNING
alice: squeue -h -S i -o '%i|%P|%T|%r|%C|%m|%N|%h'

## oversubscribe_only_with_its_own_kind
A = alice: sbatch -p two -n 2 -w n1 --mem=10 --wrap 'sleep 60'
wait $A RUNNING
B = alice: sbatch -p may -s -n 1 -w n1 --mem=10 --wrap 'sleep 60'
C = alice: sbatch -p may -s -n 1 -w n2 --mem=10 --wrap 'sleep 60'
wait $C RUNNING
alice: squeue -h -S i -o '%i|%P|%T|%C|%m|%N|%h'

## oversubscribe_where_asked_for
A = alice: sbatch -p may -n 2 -w n1 --mem=10 --wrap 'sleep 60'
C = alice: sbatch -p may -s -n 2 -w n2 --mem=10 --wrap 'sleep 60'
wait $A RUNNING
wait $C RUNNING
D = alice: sbatch -p may -s -n 2 -w n2 --mem=10 --wrap 'sleep 60'
wait $D RUNNING
B = alice: sbatch -p may -s -n 2 -w n1 --mem=10 --wrap 'sleep 60'
wait $B PENDING Resources
alice: squeue -h -S i -o '%i|%P|%T|%r|%C|%m|%N|%h'

## oversubscribe_is_no_right_of_other_partitions
A = alice: sbatch -p debug -s -n 2 -w n3 --mem=10 --wrap 'sleep 60'
wait $A RUNNING
B = alice: sbatch -p debug -s -n 2 -w n3 --mem=10 --wrap 'sleep 60'
wait $B PENDING Resources
alice: squeue -h -S i -o '%i|%P|%T|%r|%C|%m|%N|%h'

## oversubscribe_exclusive
A = alice: sbatch -p alone -n 1 --mem=10 --wrap 'sleep 60'
B = alice: sbatch -p alone -s -n 1 --mem=10 --wrap 'sleep 60'
wait $A RUNNING
wait $B RUNNING
alice: squeue -h -S i -o '%i|%P|%T|%r|%C|%m|%D|%h'

## exclusive_user
A = alice: sbatch -p owned --mem=10 -w n1 --wrap 'sleep 60'
wait $A RUNNING
B = alice: sbatch -p owned --mem=10 -w n1 --wrap 'sleep 60'
wait $B RUNNING
alice: scancel $B
C = bob: sbatch -p owned --mem=10 -w n1 --wrap 'sleep 60'
wait $C PENDING Resources
alice: scontrol show node n1 | grep -oE 'Owner=[^ ]*'
bob: squeue -h -S i -o '%i|%u|%P|%T|%r|%C|%N|%h'
alice: scancel $A
wait $C RUNNING
bob: scontrol show node n1 | grep -oE 'Owner=[^ ]*'

## exclusive_job_in_a_partition_of_exclusive_users
A = alice: sbatch -p owned --exclusive --mem=10 -w n1 --wrap 'sleep 60'
wait $A RUNNING
alice: squeue -h -o '%i|%T|%C|%h'; scontrol show job $A | grep -oE '(OverSubscribe|Exclusive)=[^ ]*'

## exclusive_user_asked_for
A = alice: sbatch --exclusive=user --mem=10 -w n2 --wrap 'sleep 60'
wait $A RUNNING
B = alice: sbatch --mem=10 -w n2 --wrap 'sleep 60'
wait $B RUNNING
alice: scancel $B
C = bob: sbatch --mem=10 -w n2 --wrap 'sleep 60'
wait $C PENDING Resources
alice: squeue -h -S i -o '%i|%u|%P|%T|%r|%C|%N|%h'

## exclusive_user_waits_for_others
A = bob: sbatch --mem=10 -w n3 --wrap 'sleep 60'
wait $A RUNNING
B = alice: sbatch -p owned --mem=10 -w n3 --wrap 'sleep 60'
wait $B PENDING Resources
C = alice: sbatch -p owned --mem=10 --wrap 'sleep 60'
wait $C RUNNING
alice: squeue -h -S i -o '%i|%u|%P|%T|%r|%C|%N|%h'

## least_loaded_nodes
A = alice: sbatch -p spread -n 1 --mem=10 --wrap 'sleep 60'
wait $A RUNNING
B = alice: sbatch -p spread -n 1 --mem=10 --wrap 'sleep 60'
wait $B RUNNING
C = alice: sbatch -p spread -n 1 --mem=10 --wrap 'sleep 60'
wait $C RUNNING
D = alice: sbatch -p spread -n 2 --mem=10 --wrap 'sleep 60'
wait $D RUNNING
E = alice: sbatch -p spread -n 2 --mem=10 --wrap 'sleep 60'
wait $E RUNNING
alice: squeue -h -S i -o '%i|%P|%T|%r|%C|%N'

## alternate
A = alice: sbatch -p closed --wrap 'sleep 60'
B = alice: sbatch -p drains --wrap 'sleep 60'
C = alice: sbatch -p stopped --wrap 'sleep 60'
wait $A RUNNING
wait $B RUNNING
wait $C PENDING PartitionDown
alice: squeue -h -S i -o '%i|%P|%T|%r'

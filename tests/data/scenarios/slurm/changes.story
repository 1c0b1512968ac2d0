# Newer releases: updates of jobs and partitions, and requests that do not match their nodes or partitions.
conf NodeName=DEFAULT CPUs=4 Sockets=1 CoresPerSocket=2 ThreadsPerCore=2 RealMemory=1000 State=UNKNOWN
conf NodeName=n[1-4] NodeHostname=ctl NodeAddr=127.0.0.1 Port=[17001-17004]
conf SelectTypeParameters=CR_Core_Memory
conf PartitionName=pairs Nodes=n[1-2] MinNodes=2 DefMemPerCPU=10 MaxMemPerCPU=20 State=DOWN
conf PartitionName=fat Nodes=n4 DefMemPerNode=900

## folders_for_the_output_are_made [24.11 26.05 thorough]
A = alice: sbatch -o logs/%j/out --wrap 'srun -o tasks/%t/out echo task; echo script'
wait $A COMPLETED
alice: cat logs/$A/out tasks/0/out; stat -c %U logs tasks/0

## the_partition_that_runs_a_job_gives_its_defaults [24.11 26.05 thorough]
file alice told.sh
    #!/bin/sh
    echo $SLURM_JOB_PARTITION $SLURM_JOB_CPUS_PER_NODE $SLURM_MEM_PER_CPU/$SLURM_MEM_PER_NODE
A = alice: sbatch -p pairs,fat told.sh
B = alice: sbatch -p pairs,debug --mem-per-cpu=60 told.sh
wait $A COMPLETED
wait $B COMPLETED
alice: cat slurm-$A.out slurm-$B.out

## a_job_that_is_made_smaller_knows_it [24.11 26.05 thorough]
file alice told.sh
    #!/bin/sh
    echo $SLURM_JOB_CPUS_PER_NODE $SLURM_NTASKS/$SLURM_CPUS_PER_TASK $(srun echo task)
A = alice: sbatch -H -n 4 told.sh
B = alice: sbatch -H -c 4 told.sh
C = alice: sbatch -H -N 2 --ntasks-per-node=2 told.sh
alice: scontrol update job $A NumTasks=2; scontrol update job $C NumNodes=1-1
alice: scontrol update job $B CPUsPerTask=2 NumCPUs=2 MinCPUsNode=2; scontrol release $A,$B,$C
wait $A COMPLETED
wait $B COMPLETED
wait $C COMPLETED
alice: cat slurm-$A.out slurm-$B.out slurm-$C.out

## threads_that_are_left_out_are_not_told [24.11 26.05 thorough]
A = alice: sbatch -n 2 --hint=nomultithread --wrap 'echo $SLURM_CPUS_ON_NODE $SLURM_JOB_CPUS_PER_NODE'
wait $A COMPLETED
alice: cat slurm-$A.out; squeue -h -t all -j $A -o %C
alice: salloc -Q -n 2 --threads-per-core=1 printenv SLURM_JOB_CPUS_PER_NODE

## dependencies_that_lead_nowhere [24.11 26.05 thorough]
A = alice: sbatch -H -a 1-3 --wrap true
B = alice: sbatch -d "afterok:${A}_[1,3]" --wrap true
C = alice: sbatch -d afterok:$B --wrap true
alice: squeue -h -j $B -o %E
alice: scontrol update job $B dependency=afterany:$C
alice: scontrol update job $C dependency=afterok:69999
alice: sbatch -d afterok:69999 --wrap true
alice: sbatch -d afterok:${A}_4 --wrap true
alice: squeue -h -j $B,$C -S i -o %E

## nodes_come_to_a_partition_and_leave_it [24.11 26.05 thorough]
root: scontrol create partitionname=made nodes=n1
root: for each in +=n[2-3] -=n1,n3 =+n1,-n2 =n2,+n3 +=n9; do scontrol update partitionname=made nodes$each; sinfo -h -p made -o %N; done
root: scontrol delete partitionname=made

# Heterogeneous steps (`srun a : b`) in an ordinary job. Node selection for a small step differs between releases.
nodes flurmd slurmd

## run_as_one [thorough fresh]
file alice say
    #!/bin/sh
    echo $1 step=$SLURM_STEP_ID task=$SLURM_PROCID/$SLURM_NTASKS node=$SLURM_NODEID/$SLURM_NNODES
file alice job.sh
    #!/bin/sh
    srun -l -N1 -n1 ./say a : -N2 -n2 ./say b | sort
    srun -N1 -n1 ./say plain
    srun -N1 -n1 -o part.%s.%t ./say a : -N1 -n1 -o part.%s.%t ./say b; cat part.*
    srun -N1 -n1 true : -N1 -n1 sh -c 'exit 3' 2>/dev/null; echo ended with $?
    srun -N2 -n2 true : -N2 -n2 true 2>/dev/null; echo too many nodes: $?
    srun -N3 -n3 ./say all | sort
alice: sbatch -Q -W -N3 -o out job.sh; cat out
# older slurmd releases count the tasks of earlier components twice in %t
@26.05 alice: ls part.*
A = alice: sbatch -N3 -o /dev/null --wrap 'srun -J a -N1 -n1 sh -c "echo >> up; exec sleep 100" : -J b -N2 -n2 sh -c "echo >> up; exec sleep 100"; echo over > over; sleep 100'
until 3 in alice: cat up | wc -l
alice: squeue -h -s -o '%j %N' | sort; sstat -a -n -P -j $A -o nodelist | sort
# slurmctld 26.05 does not distinguish the components in its listings
@22.05 alice: squeue -h -s -o %i | sort; sstat -a -n -P -j $A -o jobid | sort
@24.11 alice: squeue -h -s -o %i | sort; sstat -a -n -P -j $A -o jobid | sort
alice: sattach --layout $A.0; sattach --layout $A.0+1
alice: scancel $A.0
until over in alice: cat over
until 1 in alice: squeue -h -s | wc -l
alice: squeue -h -s -o %i

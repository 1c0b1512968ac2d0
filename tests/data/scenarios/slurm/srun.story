# srun options inside a batch job.
nodes flurmd slurmd

## tasks
file alice job.sh
    #!/bin/bash
    echo one; srun hostname
    echo two; srun -n 2 -l sh -c 'echo $SLURM_PROCID $SLURM_LOCALID $SLURM_NODEID $SLURM_NTASKS' | sort
    echo over two nodes; srun -N 2 -n 2 -l sh -c 'echo $SLURM_NODEID $SLURMD_NODENAME $SLURM_STEP_NODELIST' | sort
    echo on the second; srun -N 1 -n 1 -w n2 sh -c 'echo $SLURMD_NODENAME $SLURM_NODEID'
    echo not on the first; srun -N 1 -n 1 -x n1 sh -c 'echo $SLURMD_NODENAME'
    echo beginning with the second; srun -N 1 -n 1 -r 1 sh -c 'echo $SLURMD_NODENAME'
    echo one each; srun --ntasks-per-node=1 sh -c 'echo $SLURMD_NODENAME' | sort
    echo two CPUs; srun -n 1 -c 2 sh -c 'echo $SLURM_CPUS_PER_TASK'
    echo named; srun -n 1 -J other sh -c 'echo $SLURM_STEP_ID $SLURM_JOB_NAME'
A = alice: sbatch -W -N 2 -n 4 -o out job.sh
alice: grep -vi 'step creat' out

## ends
file alice job.sh
    #!/bin/bash
    of() { "$@" > log 2>&1; local status=$?; sort log; echo "is $status"; }
    of srun -n 1 sh -c 'exit 3'
    of srun -n 2 sh -c 'exit $SLURM_PROCID'
    of srun -n 1 sh -c 'kill -9 $$'
    of srun -n 1 sh -c 'kill -TERM $$'
    of srun -n 1 no-such-program
    of srun -n 1 /etc/passwd
    of srun -n 1 -D /no/such/place pwd
    of srun -n 2 -K sh -c '[ $SLURM_PROCID = 1 ] && exit 4; exec sleep 60'
    of srun -n 1 --no-such-option true
    of srun -n 99 true
    of srun -n 1 -w n4 true
    of srun -n 1 -t 0:01 true
    of srun
A = alice: sbatch -W -N 1 -n 2 -w n1 -o out job.sh
alice: grep -vi 'step creat' out

## streams
file alice job.sh
    #!/bin/bash
    echo hello | srun -n 1 cat
    echo to all | srun -n 2 -l cat | sort
    echo to one | srun -n 2 -l -i 1 cat
    srun -n 1 -i none cat; echo "is $?"
    echo from a file > in; srun -n 1 -i in cat
    srun -n 2 -o 'task.%t' sh -c 'echo $SLURM_PROCID'; cat task.0 task.1
    srun -n 1 -o 'step.%J.%n.%s' echo in a file; ls step.* | sed "s/$SLURM_JOB_ID/JOB/"
    srun -n 1 -o none echo nowhere
    srun -n 2 -l -o 0 sh -c 'echo $SLURM_PROCID'
    srun -n 1 -e err sh -c 'echo out; echo err >&2'; cat err
    srun -n 1 -l sh -c 'echo err >&2' 2>&1
    srun -n 1 -u printf 'no end of line'; echo
    srun -n 1 -o more --open-mode=append echo 1; srun -n 1 -o more --open-mode=append echo 2; cat more
    srun -n 2 head -c 300000 /dev/zero | wc -c
A = alice: sbatch -W -N 1 -n 2 -w n1 -o out job.sh
alice: grep -vi 'step creat' out

## surroundings
file alice job.sh
    #!/bin/bash
    export SEEN=yes
    srun -n 1 sh -c 'echo $SEEN'
    srun -n 1 --export=NONE /bin/sh -c 'echo "[$SEEN]"'
    srun -n 1 --export=OTHER=1 /bin/sh -c 'echo "[$SEEN$OTHER]"'
    srun -n 1 --export=ALL,OTHER=1 sh -c 'echo "[$SEEN$OTHER]"'
    srun -n 1 -D /usr pwd
    (cd /usr/lib && srun -n 1 pwd)
    srun -n 1 sh -c '[ $(ulimit -n) = $0 ] && umask' $(ulimit -n)
    (ulimit -n 77; umask 027; srun -n 1 sh -c 'ulimit -n; umask')
    srun -n 1 id -un
    printf '0 echo first %%t\n1 echo second %%o\n' > both; srun -n 2 -l --multi-prog both for all | sort
    printf '#!/bin/sh\necho export OF_PROLOG=1\necho print from the prolog\n' > prolog; chmod +x prolog
    srun -n 1 --task-prolog=$PWD/prolog sh -c 'echo "[$OF_PROLOG]"'
    srun -n 1 env | grep -E '^SLURM_(JOB_NUM_NODES|NNODES|NPROCS|NTASKS|STEP_[A-Z_]*|TASKS_PER_NODE|PROCID|LOCALID|NODEID|UMASK|DISTRIBUTION)=' | grep -v PORT | sort
A = alice: sbatch -W -N 1 -n 2 -w n1 -o out job.sh
alice: grep -vi 'step creat' out

## several_at_once
file alice job.sh
    #!/bin/bash
    srun -n 1 --exact --mem=10 sh -c 'touch a; until [ -e b ]; do sleep 0.1; done; echo both' &
    srun -n 1 --exact --mem=10 sh -c 'touch b; until [ -e a ]; do sleep 0.1; done; echo both' &
    wait
    srun -n 2 --mem=10 sh -c 'sleep 1' &
    sleep 0.5; srun -n 2 --mem=10 --overlap echo beside it | uniq
    wait
A = alice: sbatch -W -N 1 -n 2 -w n1 -o out job.sh
alice: grep -vi 'step creat' out

## steps_are_seen_and_cancelled
file alice job.sh
    #!/bin/bash
    srun -n 1 -J sleeps sleep 60; echo "is $?"
A = alice: sbatch -N 1 -n 1 -w n1 -o out job.sh
until sleeps in alice: squeue -h -s -j $A -o %j
alice: squeue -h -s -j $A -o '%i|%j|%N|%u|%P' | sort
alice: scontrol show step $A.0 | head -4 | sed 's/StartTime=[^ ]*/StartTime=T/'
alice: scancel $A.0
wait $A COMPLETED
alice: sort out

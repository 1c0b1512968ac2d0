# Inspecting, messaging, shrinking and terminating allocations and steps from other commands.
nodes flurmd slurmd

## an_allocation_has_no_batch_step
alice: salloc -Q -N2 sh -c 'squeue -h -s -o %j; srun -N1 -n1 -J only squeue -h -s -o %j'

## how_an_allocation_ends
file alice ended
    #!/bin/sh
    until [ -z "$(squeue -h -n $1)" ]; do sleep 0.05; done
    scontrol -o show job | grep "JobName=$1 " | grep -oE ' (JobState|ExitCode)=[^ ]*' | xargs
alice: srun -J third sh -c 'exit 3' 2>/dev/null; ./ended third
alice: salloc -Q -J five sh -c 'exit 5'; ./ended five
alice: srun -J killed sh -c 'kill -9 $$' 2>/dev/null; ./ended killed
alice: salloc -Q -J missing no-such-program; ./ended missing

## attached
file alice talk.sh
    #!/bin/sh
    echo before; touch up$SLURM_PROCID; read line; echo "heard $line"; echo complaint >&2; exit 4
A = alice: salloc --no-shell -N2 2>&1 | grep Granted
alice: mkfifo in; (srun --jobid=$A -N2 -l ./talk.sh <>in; echo "is $?") >first 2>&1 &
until 2 in alice: grep -c before first
alice: sattach --layout $A.0
bob: sattach $A.0 2>&1 | sort
alice: sattach $A.7
alice: touch second; (until [ $(grep -c before second) = 2 ]; do sleep 0.05; done; echo hello) | sattach -l $A.0 >second 2>&1; echo "is $?"; sort second
until is in alice: grep ^is first
alice: sort first

## notified
alice: srun -J told sh -c 'scontrol notify $SLURM_JOB_ID good morning; sleep 1'
alice: salloc -J told sh -c 'scontrol notify $SLURM_JOB_ID good evening; sleep 1' 2>&1 | grep good

## made_smaller
# Without a database, slurmctld 22.05 can shrink a job only once.
A = alice: salloc --no-shell -N4 2>&1 | grep Granted
alice: (srun --jobid=$A -N1 -n1 -w n4 sh -c 'touch far; exec sleep 60'; echo "is $?") >lost 2>&1 &
alice: (srun --jobid=$A -N1 -n1 -w n3 sh -c 'touch near; until [ -e go ]; do sleep 0.05; done'; echo "is $?") >kept 2>&1 &
until 2 in alice: ls far near | wc -l
bob: scontrol update jobid=$A numnodes=3
alice: scontrol update jobid=$A numnodes=3
alice: squeue -h -j $A -o '%T %D %C %N'
until is in alice: grep ^is lost
until idle in alice: sinfo -h -n n4 -p debug -o %T
@24.11 alice: scontrol update jobid=$A numnodes=4
@24.11 alice: scontrol update jobid=$A nodelist=n[1,4]
@24.11 alice: scontrol update jobid=$A nodelist=n[1,3] >/dev/null; squeue -h -j $A -o '%T %D %C %N'
alice: touch go
until is in alice: grep ^is kept
alice: cat kept; srun --jobid=$A -N2 -l printenv SLURMD_NODENAME | sort
B = alice: sbatch -N3 --wrap 'sleep 60'
wait $B RUNNING
alice: scontrol update jobid=$B numnodes=1 >/dev/null; squeue -h -j $B -o '%T %D %C'
@24.11 alice: scontrol update jobid=$B numnodes=1 >/dev/null; scontrol update jobid=$B numnodes=0

## labels_in_files
alice: srun -n2 -l -o out.%t -e err.%t sh -c 'echo one; echo two; echo three >&2; printf four'; cat out.0 out.1 err.1
alice: srun -N1 -n11 -O -l -o node.%n sh -c 'echo $SLURM_PROCID'; sort node.0
alice: srun -o only.%t -e together sh -c 'echo out; echo err >&2'; grep . only.0 together

## of_array_tasks
A = alice: sbatch -W -a 0-1 -o out.%a --wrap 'srun -o step.%A_%a.%s sh -c "echo \$SLURM_ARRAY_TASK_ID"'
alice: grep . step.* out.*

## limits_of_the_shell
alice: ulimit -Sn 77 -Sc 5; srun --propagate=NOFILE bash -c 'ulimit -n; [ $(ulimit -c) = 5 ] || echo other'
alice: ulimit -Sn 77; srun --propagate=NONE bash -c '[ $(ulimit -n) = 77 ] || echo other'
alice: printf '#!/bin/sh\necho after $SLURM_PROCID > after' > epilog; chmod +x epilog; srun --task-epilog=$PWD/epilog true
until after in alice: cat after
alice: cat after

## later_and_not_for_long [thorough]
alice: srun --begin=now+2 echo begun
alice: srun -n2 --wait=1 sh -c '[ $SLURM_PROCID = 0 ] || exec sleep 60' 2>&1 | grep -v 'CANCELLED\|aborted\|Force' | sort

## a_step_whose_time_is_up [thorough]
A = alice: sbatch -n2 -t 5 -o out --wrap 'srun -n1 -t 1 sleep 200; echo "is $?"; srun -n1 echo the job goes on'
alice: sleep 28
wait $A COMPLETED
alice: grep -v 'aborted' out | sort

## an_allocation_whose_time_is_up [thorough]
alice: (srun -w n1 -t 1 --signal=USR1@55 sh -c 'trap "echo warned" USR1; while :; do sleep 1 & wait; done'; echo "is $?") >ran 2>&1 & sleep 1
alice: salloc -w n2 -t 1 sleep 100 >held 2>&1 & sleep 28
until is 143 in alice: cat ran
until revoked in alice: cat held
alice: grep -o 'warned\|DUE TO TIME LIMIT\|is .*' ran
@22.05 alice: grep exceeded held

## a_node_is_lost [thorough]
alice: (srun -w n[1-2] sh -c 'touch up$SLURM_PROCID; exec sleep 60'; echo "is over") >log 2>&1 &
until 2 in alice: ls up* | wc -l
root: scontrol update nodename=n2 state=down reason=test
until is over in alice: cat log
alice: grep 'Node failure' log | uniq
A = alice: salloc --no-shell --no-kill -w n[3-4] 2>&1 | grep Granted
root: scontrol update nodename=n4 state=down reason=test
alice: squeue -h -j $A -o '%T %D %N'; srun --jobid=$A printenv SLURMD_NODENAME
root: scancel $A; scontrol update nodename=n[2,4] state=resume
alice: srun -Q -N4 printenv SLURMD_NODENAME | sort

## no_display_where_the_site_forwards_none [22.05]
alice: xauth -q add localhost:7 . 00112233445566778899aabbccddeeff 2>/dev/null; DISPLAY=localhost:7 srun --x11 true

## in_a_terminal [thorough]
file alice inner
    #!/bin/sh
    stty size > sizes; until stty size | grep 50 >> sizes; do sleep 0.05; done; exec sleep 60
alice: w() { until grep -qs $1 sizes; do sleep 0.05; done; }; (w 33; until grep -qs 50 sizes; do for rows in 49 50; do stty -F $(cat tty) rows $rows; sleep 0.3; done; done; sleep 0.5; printf '\3'; w is) | script -qec 'tty > tty; stty cols 90 rows 33; srun --pty ./inner; echo is $? >> sizes' /dev/null >/dev/null; cat sizes

## in_a_container [thorough fresh]
root: printf '%s\n' 'RunTimeRun="echo %u %j.%s.%t %r"' RunTimeQuery=true RunTimeKill=true RunTimeDelete=true > /etc/slurm/oci.conf; scontrol reconfigure; sleep 3
alice: mkdir box; echo '{"root": {"path": "root"}, "process": {"env": []}}' > box/config.json
alice: srun --container=$PWD/box /bin/true with this

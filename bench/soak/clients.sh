#!/bin/bash
# The clients of the soak test. Each function runs in its own endless loop. A failure prints a line that starts with FAILED.
cd
token=$(scontrol token lifespan=1000000 | cut -d= -f2)

some_controller() { echo "127.0.0.$((RANDOM % 3 + 1))"; }
fetch() { curl --silent --show-error --fail --noproxy '*' -H "X-SLURM-USER-TOKEN: $token" "http://$(some_controller):9090$1" "${@:2}"; }
# Each job has its own name, script and request, so that a cache without a size limit shows up as growth.
submit() { sbatch --parsable -o /dev/null -J "job-$RANDOM" -t $((RANDOM % 600 + 2)) --mem $((RANDOM % 500 + 200)) "${@:2}" --wrap "$1 # $RANDOM"; }

batch_jobs() {
    # Submissions pause on a slow host, because a growing queue would look like a leak.
    (($(squeue -h -r -t pending | wc -l) > 50)) && return
    local first held
    first=$(submit "sleep $((RANDOM % 5))") &&
        submit true --dependency "afterok:$first" --kill-on-invalid-dep yes &&
        submit 'exit $((SLURM_ARRAY_TASK_ID == 3))' --array 1-3 &&
        held=$(submit true --hold) && scancel "$held"
}

steps() { submit 'srun true' -N 2 --wait && srun -Q --mem 200 hostname; }

pollers() { squeue && sinfo && sacct -S now-2minutes && sshare && sdiag && fetch /metrics && fetch /slurm/v0.0.45/jobs; }

aborted_clients() {
    timeout -s KILL "0.0$((RANDOM % 8 + 2))" sacct -S now-1day
    timeout -s KILL "0.00$((RANDOM % 5 + 5))" squeue -t all
    timeout -s KILL "0.$((RANDOM % 9 + 1))" srun --mem 200 -t 1 sleep 2
    fetch /slurm/v0.0.45/jobs --max-time 0.01
    printf '\0\0\4\0half a request' >"/dev/tcp/$(some_controller)/6817"
} 2>/dev/null

repeat() { while :; do "$2" >/dev/null || echo "FAILED $2 at $(date +%T)"; sleep "$1"; done; }

repeat 4 batch_jobs &
repeat 10 steps &
repeat 5 pollers &
repeat 30 aborted_clients &
wait

#!/bin/bash
# One rank of a benchmark job. Usage: payload.sh NAME FIRST_TICK TOTAL_TICKS
#
# The rank works in ticks of half a second, in which it only sleeps, and logs each one to NAME.log. Rank 0 saves a
# checkpoint every 10 s. The ranks of a two-node job stay in step, and give up after waiting 10 s for each other.
name=$1 progress=$2 total=$3 run=${SLURM_RESTART_COUNT:-0} rank=${SLURM_PROCID:-0} waited=0
log() { echo "$EPOCHREALTIME $run $rank $SLURMD_NODENAME $1 $progress" >> "$name.log"; }
exec 9<> <(:)  # A read from this pipe sleeps without starting a process.

log start
[[ -z $SLURM_ARRAY_TASK_ID || -e /run/node/data ]] || exit 3
while ((progress < total)); do
    : > "ticks/$name.$run.$rank.$progress"
    read -r -t 0.5 -u 9
    if ((SLURM_JOB_NUM_NODES > 1)) && [[ ! -e ticks/$name.$run.$((1 - rank)).$progress ]]; then
        log tick
        ((++waited < 20)) || exit 1
        continue
    fi
    waited=0 progress=$((progress + 1))
    log tick
    if ((rank == 0 && (progress % 20 == 0 || progress == total))); then
        echo "$progress" >> "$name.checkpoints"
        log checkpoint
    fi
done

"""The table of commands: FLURM's own and its Slurm commands. `lab.Lab.grow` describes the variables."""

from bench.breadth.operation import Interface, Size, through
from bench.breadth.operation import Operation as Op

QUEUE, HISTORY, TASKS, FILES, BYTES = Size
HOST, LAPTOP, ADMIN = (Interface.HOST,), (Interface.LAPTOP,), (Interface.ADMIN,)
BOTH = HOST + LAPTOP

_RECONSIDERS = "the scheduler checks every job again"

QUERIES = [
    *through(
        BOTH,
        Op("flurm queue --jobs $RUNNING", "has $RUNNING"),
        Op("flurm queue", "lines $QUEUE", QUEUE),
        Op("flurm show $DONE", "has COMPLETED"),
        Op("flurm show $ARRAY", "has 'COMPLETED|completed'", TASKS),
        Op("flurm show curves", "has COMPLETED", note="a name"),
        Op("flurm show --json $ARRAY", "count COMPLETED $TASKS", TASKS),
        Op("flurm why --json $FAILED", "has 'code 3'"),
        Op("flurm why $PENDING", "has $PENDING"),
        Op("flurm why $FAILED", "has 'code 3'"),
        Op("flurm wait $DONE", ":"),
        Op("flurm wait $ARRAY", ":", TASKS),
        Op("flurm logs $DONE", "has finished"),
        Op("flurm logs $BIG", "bytes $BYTES", BYTES),
        Op("flurm logs --follow $DONE", "has finished"),
        Op("flurm logs --tail 5 $BIG", "count 'line of output' 4"),
        Op("flurm ls $DONE", "has train.py"),
        Op("flurm ls $BIG", "has many"),
        Op("flurm ls $BIG:many", "lines $FILES", FILES),
        Op("flurm results $CURVES", "has 0.25", prepare="flurm results $CURVES", note="curves that its node has read"),
        Op("flurm results $ARRAY --sort loss", "count 'COMPLETED +0.5' $TASKS", TASKS),
        Op("flurm history", "lines 10"),
        Op("flurm history --name curves", "has curves"),
        Op("flurm history --failed", "has FAILED"),
        Op("flurm stats", "has total", HISTORY, note="sums all jobs"),
        Op("flurm usage", "has alice", HISTORY, note="sums all jobs"),
        Op("flurm plan", "has $RUNNING", QUEUE),
        Op("flurm gpus", "has node2"),
        Op("flurm status", "has '2 up'", QUEUE, note="counts all jobs"),
        Op("flurm nodes list", "has node2"),
        Op("flurm quota show", "lines 1"),
        Op("flurm notify list", "has ."),
        Op("flurm data list", "has files"),
        Op("flurm clean", "count job-${ARRAY}_ $TASKS", TASKS),
        Op("flurm remote credentials", "has alice"),
        Op("flurm ssh-config", "has ProxyCommand"),
    ),
    *through(
        HOST,
        Op("flurm --help", "has submit"),
        Op("flurm login", "has http"),
        Op("squeue", "lines $QUEUE", QUEUE),
        Op("squeue -j $PENDING", "has $PENDING"),
        Op("squeue -t running", "has $RUNNING"),
        Op("squeue --start", "has $PENDING", QUEUE),
        Op("squeue --json", "count '\"job_state\"' $QUEUE", QUEUE),
        Op("sinfo", "has node"),
        Op("scontrol show job $PENDING", "has PENDING"),
        Op("scontrol show job", "count JobId= $QUEUE", QUEUE),
        Op("scontrol show node", "has node2"),
        Op("sacct -j $DONE", "has COMPLETED"),
        Op("sacct -X -S now-7days", "lines $HISTORY", HISTORY),
        Op("sacctmgr show assoc", "has alice"),
        Op("sreport cluster utilization", "has Utilization"),
        Op("sshare", "has root"),
        Op("sprio", "has $PENDING", QUEUE),
        Op("sstat -a -j $RUNNING", "has $RUNNING"),
        Op("sdiag", "has 'Jobs submitted'"),
        Op("strigger --get", ":"),
    ),
    *through(
        LAPTOP,
        Op("flurm remote list", "has 10.0.0.1"),
        Op("flurm squeue", "lines $QUEUE", QUEUE),
        Op("flurm sinfo", "has node"),
        Op("flurm scontrol show job $PENDING", "has PENDING"),
        Op("flurm sacct -X -S now-7days", "lines $HISTORY", HISTORY),
    ),
    *through(
        ADMIN,
        Op("flurm users list", "has alice", QUEUE, note="counts all jobs"),
        Op("flurm config show", "has max_array_size"),
        Op("flurm config history", "lines 2"),
        Op("flurm cluster status", "has ctl1"),
        Op("flurm nodes available-resources", "lines 1"),
        Op("flurm nodes token list", "lines 1"),
        Op("flurm audit --last 20", "lines 2"),
        Op("flurm versions", "lines 1"),
    ),
]

_SWEEP = "flurm sweep --parsable --hold"
_WRITE_CSV = "(echo seed; seq $TASKS) > ~/tmp/runs.csv"
_EDIT = "cd ~/files-$FILES; flurm scancel $(flurm submit --parsable --hold --sync true); echo $RANDOM >> aaaaa"
_FETCH = "mkdir ~/tmp/back; flurm cp $DONE:$(ls ~/tmp | grep -v back) ~/tmp/back"
CONTINUED = "! state $NEW paused || false; flurm scancel $NEW"
PAUSE = "job=$(waiting); flurm pause $job > /dev/null; echo $job"
PAUSED = "state $NEW paused; flurm scancel $NEW"
_STORE = "write_files ~/tmp/set; flurm data put new ~/tmp/set"
_STORED = "has 'Stored new@'; flurm data rm new"

CHANGES = [
    *through(
        BOTH,
        Op("flurm submit --hold true", "queued"),
        Op("flurm submit --hold --array 1-$TASKS true", "queued", TASKS),
        Op(f"{_SWEEP} --grid seed=$(seq -s, $TASKS) echo {{seed}}", "queued", TASKS),
        Op("flurm cancel $NEW", "state $NEW CANCELLED", prepare="held"),
        Op("flurm cancel $NEW", "state $NEW CANCELLED", TASKS, "held --array 1-$TASKS", "an array"),
        Op("flurm pause $NEW", PAUSED, prepare="waiting"),
        Op("flurm continue $NEW", CONTINUED, prepare=PAUSE),
        Op("flurm pause $NEW", PAUSED, TASKS, "waiting --array 1-$TASKS", "an array"),
        Op("flurm continue --hold $BIG", "queued"),
        Op("flurm continue --hold --sync $DONE", "queued"),
        Op("flurm continue --hold $ARRAY", "queued", TASKS),
        Op("flurm submit --hold --from $NEW:train.py:all true", "queued", prepare="finished --array 1-3 true"),
        Op("flurm data put new $BIG:many", _STORED, FILES),
        Op("flurm data put new $BIG:file", _STORED, BYTES),
        Op("flurm retry $FAILED", "flurm scancel $(submitted)"),
        Op("flurm rerun --hold $DONE", "queued"),
        Op("flurm rerun --hold $ARRAY", "queued", TASKS),
        Op("flurm run echo hello", "has hello"),
        Op("flurm ssh $RUNNING echo hello", "has hello"),
        Op("flurm cp $DONE:train.py ~/tmp", "files 1"),
        Op("flurm cp $BIG:file ~/tmp", "bytes $BYTES ~/tmp/file", BYTES),
        Op("flurm cp $BIG:many ~/tmp", "files $FILES", FILES),
        Op("flurm cp $ARRAY:metrics.json ~/tmp", "files $TASKS", TASKS),
        Op("flurm data put new ~/tmp", _STORED, FILES, "write_files ~/tmp"),
        Op("flurm data put new ~/tmp", _STORED, BYTES, "write_bytes ~/tmp", "one file"),
        Op("flurm data get files-$FILES ~/tmp/set", "files $FILES", FILES),
        Op("flurm data get bytes-$BYTES ~/tmp/set", "bytes $BYTES ~/tmp/set/file", BYTES),
    ),
    *through(
        LAPTOP,
        Op(f"{_SWEEP} --csv ~/tmp/runs.csv echo {{seed}}", "queued", TASKS, _WRITE_CSV),
        Op("cd ~/tmp; flurm submit --hold true", "queued", FILES, "write_files ~/tmp", "new files"),
        Op("cd ~/tmp; flurm submit --hold true", "queued", BYTES, "write_bytes ~/tmp", "a new file"),
        Op("cd ~/files-$FILES; flurm run ls", "lines $FILES; has 'uploaded [0-9.]+ (B|KiB)'", FILES, _EDIT, "an edit"),
        Op("flurm run head -c $BYTES /dev/zero", "bytes $BYTES", BYTES),
        Op("flurm run --data files-$FILES ls files-$FILES/", "lines $FILES", FILES),
        Op("flurm run --from $BIG:many ls many", "lines $FILES", FILES),
        Op("flurm run --from $BIG:file wc -c file", "has $BYTES", BYTES),
        Op("flurm run --now --from $FAILED:train.py:old.py cat old.py", "has print"),
        Op("flurm wait $(flurm continue --parsable $BIG -- ls many)", "has COMPLETED", FILES),
        Op("cd ~/model; flurm run tool 6*7", "has 42", note="an environment that the node has"),
        Op(
            "cd ~/tmp; flurm run --requirements list tool 6*7",
            "has 42",
            prepare='printf "%s\\n" --no-index "-f $WHEELS" "tool<$((RANDOM + 2))" > ~/tmp/list',
            note="a new environment",
        ),
        Op("flurm cp ~/tmp/file $DONE:", f"{_FETCH}; cmp ~/tmp/{{,back/}}file", BYTES, "write_bytes ~/tmp"),
        Op("flurm cp ~/tmp/many $DONE:", f"{_FETCH}; diff -r ~/tmp/{{,back/}}many", FILES, "write_files ~/tmp/many"),
        Op("flurm data rm new", "! flurm data list | grep new", prepare=_STORE),
        Op("flurm clean $NEW", "has $NEW", TASKS, "finished true", "reads the headers of all copies"),
        Op("flurm dev", "has running; flurm scancel $(submitted)"),
        Op("flurm scancel $NEW", "state $NEW CANCELLED", prepare="held"),
    ),
    *through(
        HOST,
        Op("sbatch --chdir /tmp --hold --wrap true", "queued"),
        Op("scancel $NEW", "state $NEW CANCELLED", prepare="held"),
        Op("scontrol hold $NEW", "state $NEW JobHeldUser; scancel $NEW", prepare="waiting"),
        Op("scontrol update job=$PENDING comment=$NEW", "squeue -j $PENDING -o %k | grep $NEW", prepare="echo $RANDOM"),
        Op("srun --chdir /tmp echo hello", "has hello"),
        Op("srun --chdir /tmp head -c $BYTES /dev/zero", "bytes $BYTES", BYTES),
        Op("srun --jobid $RUNNING --overlap echo hello", "has hello"),
        Op("flurm run 'for step in 1 2 3 4 5; do srun echo step; done'", "count step 5"),
        Op("salloc --chdir /tmp echo hello", "has hello"),
        Op(
            "sbcast -f -j $RUNNING ~/tmp/file /mnt/alice/sent",
            "srun --jobid $RUNNING --overlap wc -c /mnt/alice/sent | grep $BYTES",
            BYTES,
            "write_bytes ~/tmp",
        ),
    ),
    *through(
        ADMIN,
        Op("flurm users add erin", "flurm users remove -y erin"),
        Op("flurm users remove -y erin", "has erin", prepare="flurm users add erin"),
        Op("flurm quota set --user bob gpu=1", "flurm quota unset --user bob gpu", QUEUE, note=_RECONSIDERS),
        Op("flurm quota unset --user bob gpu", "has bob", QUEUE, "flurm quota set --user bob gpu=1", _RECONSIDERS),
        Op("flurm config set kill_wait=31", "flurm config unset kill_wait", QUEUE, note=_RECONSIDERS),
        Op("flurm drain node1", "has 'no new jobs'; flurm resume node1", QUEUE, note=_RECONSIDERS),
        Op("flurm resume node1", "flurm sinfo -n node1 | grep idle", QUEUE, "flurm drain node1", _RECONSIDERS),
        Op("flurm backup create ~/tmp/backup", "files 1", HISTORY),
    ),
]

FROM_COPIES = through(
    LAPTOP,
    Op("flurm logs $BIG", "bytes $BYTES; has copy", BYTES, note="from a copy"),
    Op("flurm cp $BIG:file ~/tmp", "bytes $BYTES ~/tmp/file; has copy", BYTES, note="from a copy"),
    Op("flurm cp $BIG:many ~/tmp", "files $FILES; has copy", FILES, note="from a copy"),
    Op("flurm ls $BIG:many", "lines $FILES; has copy", FILES, note="from a copy"),
    Op("flurm results $ARRAY", "count 'COMPLETED +0.5' $TASKS", TASKS, note="from copies"),
)
"""These run last, after the node with the jobs' directories has lost power."""

UNTIMED = {
    "sets up, changes or stops a host or the cluster, which happens once": (
        "start", "stop", "init", "join", "leave", "prepare-host", "foreground", "cert", "import",
        "install-links", "client-config", "check-config", "completion", "man-pages", "nodes token create",
        "nodes token revoke", "cluster add", "cluster remove", "cluster rotate-keys", "remote enable",
    ),
    "destructive: it would end the benchmark's login or replace its cluster's state": (
        "logout", "remote disable", "remote revoke", "remote use", "backup restore", "storage",
    ),
    "timed by `make failover`, bench.upgrade or bench.site_load": (
        "cluster force-election", "cluster transfer-leadership", "upgrade", "release", "reload", "slurmctld", "slurmd",
        "slurmdbd",
    ),
    "does the work of an operation that is timed": ("config unset", "config edit", "config rollback", "backup check"),
    "runs until it is interrupted, or needs a terminal": ("forward", "ui", "tensorboard", "sattach", "scrontab"),
    "needs a notification service": ("notify add", "notify remove", "notify test"),
    "diagnoses a fault, mostly by waiting for probes": ("doctor", "nodes check", "nodes detect", "nodes register-test"),
    "a tool for debugging FLURM": (
        "scheduler", "log-level", "observer", "tree", "top", "trace", "eval", "remote_console", "simulate", "wire",
    ),
}  # fmt: skip
"""The commands and groups of commands that are not in the table, under the reason."""

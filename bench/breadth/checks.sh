# The functions with which the tables prepare and check an operation. $RESULT is the file with its output.
RESULT=$OUT.previous

has() { grep -qE -- "$1" $RESULT $RESULT.err || fail "the output lacks '$1'"; }
count() { (($(grep -oE -- "$1" $RESULT | wc -l) >= $2)) || fail "the output has '$1' fewer than $2 times"; }
lines() { (($(wc -l < $RESULT) >= $1)) || fail "the output has fewer than $1 lines"; }
bytes() { (($(stat -c %s ${2:-$RESULT}) >= $1)) || fail "fewer than $1 bytes"; }
files() { (($(find ~/tmp -type f | wc -l) >= $1)) || fail "fewer than $1 files"; }
fail() { echo "$1: $(head -c 300 $RESULT) $(head -c 300 $RESULT.err)" >&2; return 1; }

# The ID of the job that the operation has submitted.
submitted() { grep -oP '(^|[Jj]ob |"job_id": ?|/jobs/)\K[0-9]+' $RESULT | head -n 1 | grep . || fail "no job ID"; }
# A cheap question that is the same on a laptop.
state() { flurm squeue -h -t all -j $1 -o '%T %r' | grep -q "$2" || fail "job $1 is not $2"; }
# Checks that the submitted job is queued, and cancels it.
queued() { local job; job=$(submitted); state $job PENDING; flurm scancel $job; }

held() { flurm submit --parsable --hold --no-sync "$@" true; }
waiting() { flurm submit --parsable --no-sync -w node2 "$@" true; }
finished() { local job; job=$(flurm submit --parsable --sync "$@"); flurm wait $job > /dev/null; echo $job; }

# Each writes data that no earlier run has sent.
write_files() { mkdir -p $1; head -c $((FILES * 1000)) /dev/urandom | split -b 1000 -a 5 - $1/; }
write_bytes() { mkdir -p $1; head -c $BYTES /dev/urandom > $1/file; }

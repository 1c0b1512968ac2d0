"""Helpers that `integration/accounting/test_flurmdbd.py` shares with other test modules."""

PID = "$(cat /mnt/cluster/dbd.pid)"


def kill_and_wait(sandbox, pid, signal_name="TERM"):
    sandbox.check_output(f"p={pid}; kill -{signal_name} $p; while kill -0 $p; do sleep 0.05; done")


def await_completed(sandbox, count):
    """Wait until sacct lists exactly `count` jobs, all completed."""
    sandbox.wait_until(f'[ "$(sacct -anXDP -S now-1hour -o state | uniq -c | xargs)" = "{count} COMPLETED" ]')

"""Load three controllers with jobs, steps, pollers and aborted clients. Run: python -m bench.soak

The report shows each daemon's anonymous resident memory, open descriptors and threads in each quarter of the run. The
exit status is 1 if one of them still grows in the last quarter, or if a client that was not aborted failed.
"""

import argparse
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from bench.soak.cluster import SoakCluster
from bench.soak.growth import TOLERANCES, is_level, quarter_medians

SAMPLES = 240
SAMPLES_PER_PROGRESS_LINE = 8
Series = dict[tuple[str, str], list[float]]
"""The samples by resource and daemon."""


def sample_daemons(cluster: SoakCluster, duration_s: float) -> Series:
    """Sample every daemon at regular intervals, and print progress on standard error."""
    daemons = cluster.find_daemons()
    series: Series = defaultdict(list)
    for number in range(1, SAMPLES + 1):
        time.sleep(duration_s / SAMPLES)
        progress = [f"{duration_s * number / SAMPLES / 60:5.1f} min"]
        for name, process in daemons.items():
            memory = process.memory_info()
            # The kernel may evict the pages of mapped files at any time, which would hide a leak.
            values = ((memory.rss - memory.shared) / 2**20, process.num_fds(), process.num_threads())
            for resource, value in zip(TOLERANCES, values, strict=True):
                series[resource, name].append(value)
            progress.append(f"{name} {values[0]:.1f}/{values[1]}/{values[2]}")
        if number % SAMPLES_PER_PROGRESS_LINE == 0:
            print(*progress, sep="  ", file=sys.stderr, flush=True)
    return series


def main() -> int:
    """Run the soak test, print its report and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m bench.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="the length of the run (default: 60)")
    parser.add_argument("--directory", default="/var/tmp", help="where to keep state and logs during the run")
    args = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="flurm-soak-", dir=args.directory) as directory,
        SoakCluster(Path(directory)) as cluster,
    ):
        cluster.sandbox.write("/mnt/alice/clients.sh", Path(__file__).with_name("clients.sh").read_text())
        cluster.sandbox.spawn(["bash", "/mnt/alice/clients.sh"], "/mnt/alice/clients.log", user="alice")
        series = sample_daemons(cluster, args.minutes * 60)
        client_log = cluster.sandbox.read("/mnt/alice/clients.log")
        jobs, steps = cluster.count_history()
        leader = cluster.wait_for_leader()
    failures = client_log.count("FAILED")
    print(client_log, end="", file=sys.stderr)
    print(f"{jobs} jobs, {steps} steps, {failures} client failures; the leader was c1 at first and {leader} at the end")
    growing = [key for key, samples in series.items() if not is_level(key[0], samples)]
    for (resource, name), samples in sorted(series.items()):
        medians = "".join(f"{median:8.1f}" for median in quarter_medians(samples))
        print(f"{resource:13} {name}{medians}  {'GROWING' if (resource, name) in growing else 'level'}")
    return 1 if growing or failures or not jobs else 0


if __name__ == "__main__":
    sys.exit(main())

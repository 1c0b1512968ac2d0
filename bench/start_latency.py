"""Compare start latency on a joined cluster with another checkout's. Run as root: python -m bench.start_latency DIR

Each checkout has a controller, a node and a login host in their own namespaces, and the two take turns. CPU time is
that of the commands and the daemons, without step daemons. The exit status is 1 if a ratio exceeds the target.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import sys
from pathlib import Path

from tests.support.hosts.network import PROGRAMS, Host, Network

MAX_RATIO = 1.5
COMMANDS = {
    "flurm run": "flurm run date +%s.%N | tail -n 1",
    "flurm srun": "flurm srun date +%s.%N",
    "flurm sbatch": "rm -f t; flurm sbatch -Q -o t --wrap 'date +%s.%N'; until [ -s t ]; do sleep 0.005; done; cat t",
    "flurm queue": "flurm queue > /dev/null; date +%s.%N",
}
"""Each prints the time at which its job started, or its listing was complete."""
_CPU_TICKS = "cat /proc/[0-9]*/stat 2> /dev/null | sed 's/.*) //' | awk '{ n += $12 + $13 } END { print n }'"
_OWN_CHILDREN_TICKS = "sed 's/.*) //' /proc/$$/stat | awk '{ print $14 + $15 }'"


def start_cluster(network: Network) -> Host:
    """Join three hosts, and return the login host."""
    controller, node, login = map(network.add, ("ctl", "node1", "login"))
    node.check(controller.init().node)
    login.check(f"flurm join {controller.check('flurm nodes token create --role login')}")
    return login


def measure(network: Network, login: Host, command: str) -> tuple[float, float]:
    """Run a command once, and return its latency and CPU time in seconds."""
    before = sum(int(host.check(_CPU_TICKS)) for host in network.hosts)
    begun, started, ticks = login.check(f"date +%s.%N; {command}; {_OWN_CHILDREN_TICKS}", "alice").split()
    after = sum(int(host.check(_CPU_TICKS)) for host in network.hosts)
    return float(started) - float(begun), (after - before + int(ticks)) / os.sysconf("SC_CLK_TCK")


def main() -> int:
    """Print the median latency and the mean CPU time of each command."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("baseline", type=Path, help="a checkout with a .venv")
    parser.add_argument("--runs", type=int, default=15)
    arguments, worst = parser.parse_args(), 0.0
    with contextlib.ExitStack() as stack:
        networks = [
            stack.enter_context(Network(arguments.baseline, programs=programs))
            for programs in (arguments.baseline / ".venv" / "bin", PROGRAMS)
        ]
        clusters = [(network, start_cluster(network)) for network in networks]
        for name, command in COMMANDS.items():
            rounds = [[measure(*cluster, command) for cluster in clusters] for _ in range(2 + arguments.runs)][2:]
            for index, (what, average) in enumerate((("latency", statistics.median), ("CPU", statistics.fmean))):
                old_s, new_s = (average([results[side][index] for results in rounds]) for side in (0, 1))
                print(f"{name:13} {what:8} {old_s * 1000:5.0f} ms -> {new_s * 1000:5.0f} ms  {new_s / old_s:.2f}x")
                worst = max(worst, new_s / old_s)
    return int(worst > MAX_RATIO)


if __name__ == "__main__":
    sys.exit(main())

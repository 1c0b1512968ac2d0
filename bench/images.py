"""Measure what a cached container image adds to a job. Run as root: python -m bench.images [--runs N]

Three commands take turns on a node of a joined cluster, as an ordinary user: `podman run`, and `flurm srun` with and
without the image. The exit status is 1 if FLURM adds more than the target to the time of Podman alone.
"""

import argparse
import statistics
import sys
import tempfile
from pathlib import Path

from tests.support.hosts.image_lab import IMAGE, ImageLab

MAX_ADDED_MS = 300
_PODMAN = "XDG_RUNTIME_DIR=/run/alice CONTAINERS_CONF=/run/alice.conf podman"
_PODMAN_CONF = '[containers]\ndefault_ulimits = []\n[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "none"\n'
_PODMAN_RUN = f"{_PODMAN} run --rm --network host --cgroups disabled --entrypoint= {IMAGE}"
COMMANDS = {
    "podman run": _PODMAN_RUN,
    "flurm srun": "flurm srun -w node2",
    "flurm srun with the image": f"flurm srun -w node2 --container-image {IMAGE}",
}


def time_ms(lab: ImageLab, command: str) -> tuple[float, float]:
    """Return the time until a command's program runs, and until the command has ended."""
    now = "echo $EPOCHREALTIME"
    begun, started, ended = map(float, lab.nodes[1].check(f"{now}; {command} bash -c '{now}'; {now}", "alice").split())
    return (started - begun) * 1000, (ended - begun) * 1000


def main() -> int:
    """Print the medians, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=15)
    runs = parser.parse_args().runs
    with tempfile.TemporaryDirectory() as directory, ImageLab.create(Path(directory)) as lab:
        lab.nodes[1].check(f"install -d -o alice -m 700 /run/alice; echo '{_PODMAN_CONF}' > /run/alice.conf")
        rounds = [[time_ms(lab, command) for command in COMMANDS.values()] for _ in range(1 + runs)][1:]
    medians = [[statistics.median(row[n][phase] for row in rounds) for phase in (0, 1)] for n in range(len(COMMANDS))]
    print(f"{f'median of {runs}, in ms':28}{'to start':>10}{'to end':>10}")
    podman, plain, with_image = medians
    added = [with_image[phase] - plain[phase] - podman[phase] for phase in (0, 1)]
    for name, (start_ms, end_ms) in (*zip(COMMANDS, medians, strict=True), ("added by FLURM", added)):
        print(f"{name:28}{start_ms:10.0f}{end_ms:10.0f}")
    return int(max(added) >= MAX_ADDED_MS)


if __name__ == "__main__":
    sys.exit(main())

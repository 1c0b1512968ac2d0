"""Temporary clusters for testing programs that submit jobs.

A test cluster consists of a real controller and real node daemons. They run as the current user, in a temporary
directory and on free loopback ports.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, TypedDict, Unpack

if TYPE_CHECKING:
    from flurm.api import Cluster

__all__ = ["cluster"]

OF_A_CLUSTER = ("FLURM_CONF", "SLURM_", "SBATCH_", "SRUN_", "SALLOC_", "SQUEUE_")
"""So the variables begin that say which cluster is meant, and what is asked of it."""


class Shape(TypedDict, total=False):
    """The keyword arguments of `cluster`."""

    nodes: int
    cpus: int
    mem: int | str
    gpus: int
    toml: str


USUAL = Shape(nodes=1, cpus=4, mem="16G", gpus=0, toml="")


@contextmanager
def cluster(**shape: Unpack[Shape]) -> Iterator[Cluster]:
    """Run a temporary cluster for the duration of a `with` block.

    Inside the block, `FLURM_CONF` and `SLURM_CONF` point to the test cluster, so the Python API, FLURM's commands and
    Slurm's commands all use it. Leaving the block aborts the cluster's executors and removes its jobs, daemons and
    files. The cluster is also removed if the calling program is killed.

    Args:
        nodes: The number of nodes, which are named `n1`, `n2` and so on. The default is 1.
        cpus: The number of CPUs that each node reports, regardless of the hardware. The default is 4.
        mem: The memory that each node reports, in MiB or as a string. The default is `"16G"`.
        gpus: The number of GPUs that each node reports. The default is 0. Jobs can be allocated GPUs that the host does
            not have, but those do not appear in `CUDA_VISIBLE_DEVICES`.
        toml: Additional lines for the `[flurm]` table of the cluster's flurm.toml. They cannot override the ports,
            directories and key that the test cluster chooses.

    Yields:
        A `flurm.Cluster` for the test cluster.

    Raises:
        TypeError: An argument is unknown or has the wrong type.
        flurm.Error: The cluster failed to start.

    Example:
        with flurm.testing.cluster(nodes=2, gpus=1):
            assert flurm.submit("echo hello", gpus=1).wait() == 0
    """
    with started(**shape) as config, chosen(config) as it:
        yield it


@contextmanager
def started(**shape: Unpack[Shape]) -> Iterator[Path]:
    """The flurm.toml of a cluster that runs."""
    from flurm.api import Error
    from flurm.api.executor import abort_all
    from flurm.api.numbers import whole

    if unknown := shape.keys() - USUAL.keys():
        raise TypeError(f"unknown test cluster option {', '.join(sorted(unknown))}; the options are {', '.join(USUAL)}")
    whole_shape = {**USUAL, **{name: value for name, value in shape.items() if value is not None}}
    whole_shape |= {name: whole(name, whole_shape[name], 0) for name in ("nodes", "cpus", "gpus")}
    if not isinstance(mem := whole_shape["mem"], str):
        whole_shape["mem"] = whole("mem", mem, 0)
    if not isinstance(toml := whole_shape["toml"], str):
        raise TypeError(f"toml={toml!r}: expected a string of TOML lines for the [flurm] table")
    argv = [sys.executable, "-P", "-m", "flurm.testing.keeper", json.dumps(whole_shape)]
    pid = os.getpid()
    with subprocess.Popen(
        argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=_without_others(), start_new_session=True, bufsize=0
    ) as keeper:
        assert keeper.stdin is not None and keeper.stdout is not None
        try:
            said = json.loads(keeper.stdout.readline() or '{"error": "its launcher process exited"}')
            if "error" in said:
                raise Error(f"the test cluster did not start: {said['error']}")
            config = Path(said["config"])
            try:
                yield config
            finally:
                abort_all(config.parent / "state")
        finally:
            if os.getpid() == pid:  # a fork that leaves the block leaves the cluster alone
                with suppress(OSError):
                    keeper.stdin.write(b"\n")  # the pipe may be open in forks of this process
                keeper.wait()


@contextmanager
def chosen(config: Path) -> Iterator[Cluster]:
    """Have the variables of this process name this cluster, and nothing of another, in a job of which it may run."""
    from flurm.api import Cluster

    others = {name: os.environ.pop(name) for name in os.environ.keys() - _without_others().keys()}
    own = {"FLURM_CONF": str(config), "SLURM_CONF": str(config.parent / "state" / "slurm.conf")}
    os.environ.update(own)
    try:
        yield Cluster(config)
    finally:
        for name in own:
            os.environ.pop(name, None)
        os.environ.update(others)


def _without_others() -> Mapping[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith(OF_A_CLUSTER)}

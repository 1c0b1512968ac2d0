"""Temporary clusters for testing programs that submit jobs.

A test cluster consists of a real controller and real node daemons. They run as the current user, in a temporary
directory and on free loopback ports.
"""

from __future__ import annotations  # `inspect.signature` would evaluate a name that is imported late.

# Start reading at `cluster`. `launcher` runs the daemons, and `plugin` has the pytest fixtures. This package is in the
# top layer and may import any other except `flurm.aio`.
import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, TypedDict, Unpack

if TYPE_CHECKING:
    from flurm.testing.temporary_cluster import TemporaryCluster

__all__ = ["cluster"]

CLUSTER_ENV_PREFIXES = ("FLURM_CONF", "SLURM_", "SBATCH_", "SRUN_", "SALLOC_", "SQUEUE_")
"""The prefixes of environment variables that select a cluster or set options for its commands."""


class ClusterOptions(TypedDict, total=False):
    """The keyword arguments of `cluster`."""

    nodes: int
    cpus: int
    mem: int | str
    gpus: int
    toml: str


DEFAULT_OPTIONS = ClusterOptions(nodes=1, cpus=4, mem="16G", gpus=0, toml="")


@contextmanager
def cluster(**shape: Unpack[ClusterOptions]) -> Iterator[TemporaryCluster]:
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
        A `flurm.Cluster` for the test cluster, with the additional methods `fail_node` and `restore_node`.

    Raises:
        TypeError: An argument is unknown or has the wrong type.
        flurm.Error: The cluster failed to start.

    Example:
        with flurm.testing.cluster(nodes=2, gpus=1):
            assert flurm.submit("echo hello", gpus=1).wait() == 0
    """
    with run_cluster(**shape) as config, use_cluster(config) as client:
        yield client


@contextmanager
def run_cluster(**options: Unpack[ClusterOptions]) -> Iterator[Path]:
    """Run a temporary cluster during the block, and yield the path of its flurm.toml."""
    from flurm.api import Error
    from flurm.api.executor import abort_all
    from flurm.api.validation import require_int
    from flurm.testing.temporary_cluster import LAUNCHERS, LauncherClient

    if unknown := options.keys() - DEFAULT_OPTIONS.keys():
        raise TypeError(
            f"unknown test cluster option {', '.join(sorted(unknown))}; the options are {', '.join(DEFAULT_OPTIONS)}"
        )
    settings = {**DEFAULT_OPTIONS, **{name: value for name, value in options.items() if value is not None}}
    settings |= {name: require_int(name, settings[name], 0) for name in ("nodes", "cpus", "gpus")}
    if not isinstance(mem := settings["mem"], str):
        settings["mem"] = require_int("mem", mem, 0)
    if not isinstance(toml := settings["toml"], str):
        raise TypeError(f"toml={toml!r}: expected a string of TOML lines for the [flurm] table")
    argv = [sys.executable, "-P", "-m", "flurm.testing.launcher", json.dumps(settings)]
    pid = os.getpid()
    with subprocess.Popen(
        argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=_clean_environment(), start_new_session=True, bufsize=0
    ) as launcher:
        assert launcher.stdin is not None and launcher.stdout is not None
        try:
            reply = json.loads(launcher.stdout.readline() or '{"error": "its launcher process exited"}')
            if "error" in reply:
                raise Error(f"the test cluster did not start: {reply['error']}")
            config = Path(reply["config"])
            LAUNCHERS[config] = LauncherClient(launcher)
            try:
                yield config
            finally:
                del LAUNCHERS[config]
                abort_all(config.parent / "state")
        finally:
            if os.getpid() == pid:  # A forked child that leaves the block must not stop the cluster.
                with suppress(OSError):
                    launcher.stdin.write(b"\n")  # EOF is not enough, because forks may hold the pipe open.
                launcher.wait()


@contextmanager
def use_cluster(config: Path) -> Iterator[TemporaryCluster]:
    """Make a cluster the default during the block, and yield a client for it.

    Other clusters' environment variables are hidden, because the tests may themselves run inside a job.
    """
    from flurm.testing.temporary_cluster import TemporaryCluster

    saved = {name: os.environ.pop(name) for name in os.environ.keys() - _clean_environment().keys()}
    overrides = {"FLURM_CONF": str(config), "SLURM_CONF": str(config.parent / "state" / "slurm.conf")}
    os.environ.update(overrides)
    try:
        yield TemporaryCluster(config)
    finally:
        for name in overrides:
            os.environ.pop(name, None)
        os.environ.update(saved)


def _clean_environment() -> Mapping[str, str]:
    """Return the environment without the variables that select a cluster or set its commands' options."""
    return {name: value for name, value in os.environ.items() if not name.startswith(CLUSTER_ENV_PREFIXES)}

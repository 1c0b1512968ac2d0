"""A cluster to throw away, for the tests of programs that submit jobs.

    with flurm.testing.cluster(nodes=2, gpus=1):
        assert flurm.submit("echo hello", gpus=1).wait() == 0

It is real: a controller and node daemons in a directory of their own, on free ports of the loopback, as the user who
runs the tests. `keeper` starts and ends them; `plugin` is the fixture for pytest.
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
    """What a cluster is to be like."""

    nodes: int
    """They are called n1, n2 ...; each claims to have the following, whatever the machine has."""
    cpus: int
    mem: int | str
    gpus: int
    toml: str
    """Further lines below `[flurm]` in its flurm.toml."""


USUAL = Shape(nodes=1, cpus=4, mem="16G", gpus=0, toml="")


@contextmanager
def cluster(**shape: Unpack[Shape]) -> Iterator[Cluster]:
    """A cluster that `flurm.submit`, `flurm sbatch` and Slurm's own commands mean within the block.

    Afterwards its jobs, daemons and files are gone, also where this program is killed. Raises flurm.Error where it does
    not start.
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
        raise TypeError(f"a cluster has no {', '.join(sorted(unknown))}; it has {', '.join(USUAL)}")
    whole_shape = {**USUAL, **{name: value for name, value in shape.items() if value is not None}}
    whole_shape |= {name: whole(name, whole_shape[name], 0) for name in ("nodes", "cpus", "gpus")}
    if not isinstance(mem := whole_shape["mem"], str):
        whole_shape["mem"] = whole("mem", mem, 0)
    if not isinstance(toml := whole_shape["toml"], str):
        raise TypeError(f"toml={toml!r}: expected the lines below [flurm] as one text")
    argv = [sys.executable, "-P", "-m", "flurm.testing.keeper", json.dumps(whole_shape)]
    pid = os.getpid()
    with subprocess.Popen(
        argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=_without_others(), start_new_session=True, bufsize=0
    ) as keeper:
        assert keeper.stdin is not None and keeper.stdout is not None
        try:
            said = json.loads(keeper.stdout.readline() or '{"error": "its keeper has ended"}')
            if "error" in said:
                raise Error(f"the cluster did not start: {said['error']}")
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

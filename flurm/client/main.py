"""The door to the commands: `run("squeue", argv)` does what Slurm's squeue would do with that command line.

A command prints to stdout and stderr and returns its exit status. Whatever goes wrong in an expected way ends here
with the words that Slurm's program has for it.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module
from typing import TYPE_CHECKING

from flurm.client.errors import CommandError, NotSetUp
from flurm.client.help import help_text
from flurm.client.options import UsageError
from flurm.client.version import VERSION_TEXT
from flurm.collector import spare_the_collector
from flurm.os_errors import told
from protocol.hostlist import HostlistError

if TYPE_CHECKING:
    from flurm.client.connection import Controller

__all__ = ["COMMANDS", "run"]

COMMANDS = (
    "sacct", "sacctmgr", "salloc", "sattach", "sbatch", "sbcast", "scancel", "scontrol", "sinfo", "squeue", "sreport",
    "srun", "sshare", "sprio", "scrontab",
)  # fmt: skip
_TELLING_TIMES = ("scontrol", "sinfo", "squeue")
_USAGE_STATUS = {"salloc": 255, "sbatch": 255, "srun": 255}


def run(name: str, argv: list[str]) -> int:
    """Run a command with its arguments (without its name) and return its exit status."""
    if name not in COMMANDS:
        raise ValueError(f"no command {name!r}; there are {', '.join(COMMANDS)}")
    try:
        if argv[:1] in (["--version"], ["-V"]):
            print(VERSION_TEXT, flush=True)
            return 0
        if argv[:1] in (["--help"], ["--usage"]):
            print(help_text(name), flush=True)
            return 0
        if name in _TELLING_TIMES and (wanted := os.environ.get("SLURM_TIME_FORMAT")):
            _check_time_format(name, wanted)
        status: int = import_module(f"flurm.client.{name}.command").run(list(argv), _Once())
        sys.stdout.flush()
        return status
    except UsageError as error:
        print(error, file=sys.stderr)
        return _USAGE_STATUS.get(name, 1)
    except CommandError as error:
        sys.stdout.flush()
        if str(error):
            print(error, file=sys.stderr)
        return error.status
    except HostlistError as error:
        print(f"{name}: error: Invalid node name: {error}", file=sys.stderr)
        return 1
    except NotSetUp as error:
        print(f"{name}: fatal: {error}", file=sys.stderr)
        return 1
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        return 141
    except OSError as error:
        print(f"{name}: fatal: {told(error)}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130


def _check_time_format(name: str, wanted: str) -> None:
    from flurm.client.texts import is_time_format

    if not is_time_format(wanted):
        print(f"{name}: error: invalid SLURM_TIME_FORMAT = '{wanted}'", file=sys.stderr)


class _Once:
    """The configured controller, looked up when it is first needed: bad options are told without one."""

    def __init__(self) -> None:
        self.found: Controller | None = None

    def __call__(self) -> Controller:
        if self.found is None:
            from flurm.client.connection import configured

            self.found = configured()
        return self.found


def main() -> int:
    """`python -m flurm.client.main squeue ...`, for a shell without the `flurm` command."""
    spare_the_collector()
    return run(sys.argv[1], sys.argv[2:])


if __name__ == "__main__":
    sys.exit(main())

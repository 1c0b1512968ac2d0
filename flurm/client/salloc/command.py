"""salloc: have an allocation for as long as a command runs here, a shell unless another one is named."""

from __future__ import annotations

import os
import pwd
import signal
import subprocess
import sys
import time
from collections.abc import Callable

from flurm.client import clusters, plugins
from flurm.client.connection import Controller
from flurm.client.errors import Refused, with_exit_variables
from flurm.client.hostfiles import VARIABLE, with_hostfiles
from flurm.client.options import Given, flag, maybe, parse, takes
from flurm.client.sbatch.options import from_environment, gathered, handed_on, settled
from flurm.client.sbatch.request import Options
from flurm.client.steps import allocation, groups
from flurm.client.steps.asking import described, number, options_with, with_enough_tasks
from flurm.client.steps.ends import exit_status
from flurm.client.steps.inbox import Inbox
from flurm.client.steps.voice import Voice
from flurm.config import Config
from flurm.node.environment import compress_counts, tasks_as_listed, tasks_per_node
from flurm.threads import helper
from protocol import messages as wire
from protocol.constants import NO_VAL, NO_VAL16

__all__ = ["OPTIONS", "run"]

OPTIONS = options_with(
    (
        flag("bell", variable="SALLOC_BELL"),
        maybe("kill_command", "K", variable="SALLOC_KILL_CMD"),
        flag("no_bell", variable="SALLOC_NO_BELL"),
        flag("no_shell"),
        takes("tres_bind", variable="SALLOC_TRES_BIND"),
        takes("tres_per_task", variable="SALLOC_TRES_PER_TASK"),
    ),
    "SALLOC",
)
_FOR_NODES = ("SLURM_RLIMIT_", "SLURM_UMASK", "SLURM_PRIO_PROCESS")
"""What each srun says for itself."""
_OF_TASKS = ("SLURM_NTASKS", "SLURM_NPROCS")
_NOT_FOUND = 1 << 8


@with_exit_variables()
def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """The exit status of the command."""
    typed, command = [], [":", *argv]
    while command[:1] == [":"]:
        given, command = parse("salloc", OPTIONS + plugins.present().options, command[1:], operands_end=True)
        typed.append(given)
    given = [each for part in typed for each in part]
    plugins.present().settle(given)
    voice = Voice("salloc", "quiet" in dict(given), "verbose" in dict(given + from_environment(os.environ, OPTIONS)))
    every = _options_by_part(typed, voice)
    options = {name: value for part in every[::-1] for name, value in part.items()}
    jobs = [described(each, "no-shell" if "no_shell" in options else "interactive", argv, voice) for each in every]
    at_end = _signal_at_end(options, voice)
    asked = clusters.choose("salloc", clusters.named("salloc", options, controller), jobs, controller)
    inbox = Inbox(asked)
    for job in jobs:
        job.other_port = 0 if "no_shell" in options else inbox.port
    try:
        got = allocation.obtain(
            jobs, asked, inbox, voice, number(options, "immediate", voice),
            lambda job_id: voice.tell(f"Pending job allocation {job_id}"),
        )  # fmt: skip
        voice.tell(f"Granted job allocation {got[0].job_id}")
        allocation.await_nodes(got, asked, inbox, voice, voice.tell)
    except Refused as error:
        voice.complain(error.message)
        raise voice.failure(f"Job submit/allocate failed: {error}") from error
    if "bell" in options and "no_bell" not in options and sys.stdout.isatty():
        print("\a", end="", flush=True)
    if "no_shell" in options:
        return 0
    return _Stay(got, asked, inbox, voice, at_end).run(command or _shell(asked.config), jobs)


def _options_by_part(typed: list[Given], voice: Voice) -> list[Options]:
    """Those of each part of a heterogeneous job; any other job is one part."""
    found: list[Options] = []
    told = dict(from_environment(os.environ, OPTIONS))
    for own in map(gathered, typed):
        kept = handed_on(found[-1], told | own) if found else {}
        said = with_hostfiles(settled(kept | told, own, "salloc", OPTIONS), "salloc", os.environ.get(VARIABLE))
        found.append(with_enough_tasks(said, voice))
        voice.tell_options(found[-1])
    return found


class _Stay:
    """The time in an allocation; `at_end` is what the command is sent when that is taken away."""

    def __init__(
        self, got: list[wire.Allocation], controller: Controller, inbox: Inbox, voice: Voice, at_end: int
    ) -> None:
        self._got, self._controller, self._inbox, self._voice, self._at_end = got, controller, inbox, voice, at_end
        self._job_id = got[0].job_id
        self._is_held = True
        self._time_is_up_s = float("inf")

    def run(self, command: list[str], jobs: list[wire.JobDescription]) -> int:
        """Run the command, and give the allocation back."""
        try:
            child = subprocess.Popen(command, env=self._environment(jobs), cwd=jobs[0].work_dir, close_fds=False)
        except OSError as error:
            is_missing = isinstance(error, FileNotFoundError) and error.filename == command[0]
            self._voice.complain(
                f'Unable to find command "{command[0]}"' if is_missing else f"{error.filename}: {error.strerror}"
            )
            return self._give_back(_NOT_FOUND)
        helper("waits for the command", lambda: self._inbox.put(child.wait())).start()
        while child.returncode is None:
            self._hear(self._inbox.next(), child)
        return self._give_back(-child.returncode if child.returncode < 0 else child.returncode << 8)

    def _hear(self, heard: object, child: subprocess.Popen[bytes]) -> None:
        job_id = self._job_id
        match heard:
            case signal.Signals() if heard in (signal.SIGHUP, signal.SIGTERM):  # those of the keyboard it has had
                self._give_back(0)
                child.send_signal(heard)
            case wire.SrunUserMessage(msg=text):
                self._voice.tell(text)
            case wire.SrunNodeFail(nodelist=nodes):
                self._voice.complain(f"Node failure on {nodes}")
            case wire.SrunTimeout(timeout=at_s):
                self._time_is_up_s = at_s
            case wire.StepId() if heard.job_id == job_id and self._is_held:
                self._is_held = False
                is_late = self._time_is_up_s <= time.time()
                what = f"{job_id} has exceeded its time limit and its allocation" if is_late else f"allocation {job_id}"
                self._voice.tell(f"Job {what} has been revoked.")
                child.send_signal(self._at_end)

    def _give_back(self, wait_status: int) -> int:
        if self._is_held:
            self._is_held = False
            self._voice.tell(f"Relinquishing job allocation {self._job_id}")
            allocation.give_back(self._job_id, wait_status, self._controller, self._voice)
        return exit_status(wait_status)

    def _environment(self, jobs: list[wire.JobDescription]) -> dict[str, str]:
        found = groups.of_groups([self._variables(job, got) for job, got in zip(jobs, self._got, strict=True)])
        tasks = [job.num_tasks for job in jobs]
        return found | dict.fromkeys(() if NO_VAL in tasks else _OF_TASKS, str(sum(tasks)))

    def _variables(self, job: wire.JobDescription, got: wire.Allocation) -> dict[str, str]:
        asked = dict(each.split("=", 1) for each in job.environment if each and not each.startswith(_FOR_NODES))
        per_task = 1 if job.cpus_per_task == NO_VAL16 else job.cpus_per_task
        listed = tasks_as_listed(filter(None, job.environment), got.node_list or "", job.num_tasks)
        tasks = listed or tasks_per_node(job.num_tasks, per_task, allocation.cpus_of(got))
        own = {"SLURM_TASKS_PER_NODE": compress_counts(tasks), "SLURM_NODE_ALIASES": "(null)"}
        own |= dict.fromkeys(_OF_TASKS if job.num_tasks != NO_VAL else (), str(job.num_tasks))
        own |= {"SLURM_OVERCOMMIT": "1"} if job.overcommit == 1 else {}
        own |= {"SLURM_NETWORK": job.network} if job.network else {}
        return asked | allocation.variables_of(got, self._controller) | own


def _signal_at_end(options: Options, voice: Voice) -> int:
    """0 is none."""
    if "kill_command" not in options:
        return 0
    name = (options["kill_command"] or ("HUP" if os.isatty(0) else "TERM")).upper().removeprefix("SIG")
    try:
        return signal.Signals(int(name)) if name.isdecimal() else signal.Signals[f"SIG{name}"]
    except (KeyError, ValueError):
        raise voice.failure("Invalid --kill-command specification", 255) from None


def _shell(config: Config) -> list[str]:
    """The user's shell: here, or on the job's first node where the site wants that."""
    if "use_interactive_step" not in (config.launch_parameters or "").lower():
        try:
            return [os.environ.get("SHELL") or pwd.getpwuid(os.getuid()).pw_shell]
        except KeyError:
            return ["/bin/sh"]
    flags = "-EP" if sys.flags.ignore_environment else "-P"
    line = f'exec "$0" {flags} -m flurm.client.main srun {config.interactive_step_options}'
    return ["/bin/sh", "-c", line, sys.executable]

"""srun: run tasks as a step of the job that this is in, or of a job that is made for them.

the job (`steps.allocation`) -> the step (`step`) -> its launch on each node (`launch`) -> its end (`watch`)
"""

from __future__ import annotations

import os
import resource
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

from flurm.client import clusters, federation, plugins
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused, with_exit_variables
from flurm.client.options import parse
from flurm.client.sbatch.command import foretell
from flurm.client.sbatch.request import Options
from flurm.client.sbcast.command import Copy
from flurm.client.srun import launch, mpi, step
from flurm.client.srun.files import Stream, streams_of
from flurm.client.srun.heir import Heir
from flurm.client.srun.options import OPTIONS, in_force
from flurm.client.srun.watch import PASSED_ON, Manners, NotLaunched, Watch
from flurm.client.steps import allocation, ends, terminal
from flurm.client.steps.asking import described, number, with_enough_tasks
from flurm.client.steps.inbox import Inbox
from flurm.client.steps.names import name_of, step_id
from flurm.client.steps.nodes import Nodes
from flurm.client.steps.streams import Streams
from flurm.client.steps.voice import Voice
from flurm.client.texts import user_name
from flurm.node.filenames import names_in
from flurm.node.launch_tasks import step_variables
from flurm.threads import helper
from protocol import messages as wire
from protocol.constants import MessageType, OpenMode, ShowFlag
from protocol.credential import io_key
from protocol.errno import Errno
from protocol.hostlist import expand
from protocol.versions import Version

__all__ = ["OPTIONS", "run"]

LAUNCH_S = 3600.0
"""A node answers when the job's prolog is over."""
_OF_THE_JOB = ("SLURM_SUBMIT_DIR", "SLURM_SUBMIT_HOST", "SLURM_JOB_NAME")
_OF_SBATCH = ("SLURM_GET_USER_ENV", "SLURM_EXPORT_ENV", "SLURM_NTASKS", "SLURM_NPROCS")


@with_exit_variables()
def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """The exit status of the tasks."""
    given, command = parse("srun", OPTIONS + plugins.present().options, argv, operands_end=True)
    plugins.present().settle(given)
    options, voice = in_force(given), Voice("srun", "quiet" in dict(given), "verbose" in dict(given))
    if options.get("mpi") == "list":
        print("MPI plugin types are...", *mpi.PLUGINS, sep="\n\t")
        return 0
    if not command:
        raise CommandError("srun: fatal: No command given to execute.")
    if ":" in command:
        raise voice.failure("heterogeneous jobs and steps are not supported by this srun: use Slurm's own")
    if "pty" in options and not os.isatty(0):
        voice.complain("Not using a pseudo-terminal, disregarding --pty option")
        options = {name: value for name, value in options.items() if name != "pty"}
    got = asked = None
    if "jobid" in options:
        asked = clusters.of_the_allocation(dict(given), controller)
        got = _job(_job_id(options, asked, voice), asked, voice)
        options = step.within(got, options, dict(given), voice)
    options = with_enough_tasks(launch.with_tasks_of_programs(command, options, voice), voice)
    voice.tell_options(options)
    name = (got is None and os.environ.get("SLURM_JOB_NAME")) or Path(command[0]).name
    job = described(options, name, argv, voice)
    asked = asked or clusters.choose("srun", clusters.named("srun", options, controller), [job], controller)
    if "test_only" in options:
        return foretell(job, asked, "srun")
    srun = _Srun(job, command, options, asked, voice)
    return ends.exit_status(srun.alone() if got is None else srun.within(got))


def _job_id(options: Options, controller: Controller, voice: Voice) -> int:
    """That of --jobid; `12_3` is the task of an array, as squeue shows it."""
    array, _, task = (options["jobid"] or "").partition("_")
    if not (array.isdecimal() and task.isdecimal()):
        return number(options, "jobid", voice) or 0
    try:
        found = federation.job(int(array), controller, ShowFlag.ALL)
        return next(job.job_id for job in found if job.array_task_id == int(task))
    except (Refused, StopIteration):
        raise voice.failure(f"Job {array}_{task} does not run") from None


def _job(job_id: int, controller: Controller, voice: Voice) -> wire.Allocation:
    try:
        return allocation.confirm(job_id, controller, voice)
    except Refused as error:
        is_over = error.number == Errno.ESLURM_ALREADY_DONE
        what = (
            f"Slurm job {job_id} has expired" if is_over else f"Unable to confirm allocation for job {job_id}: {error}"
        )
        raise voice.failure(
            f"{what}\nsrun: Check SLURM_JOB_ID environment variable. Expired or invalid job {job_id}"
        ) from error


class _Srun:
    """One run. All options are read first: nobody is to wait for his job to hear of a typing error."""

    def __init__(
        self, job: wire.JobDescription, command: list[str], options: Options, controller: Controller, voice: Voice
    ) -> None:
        self._job, self._command, self._options, self._controller, self._voice = (
            job,
            command,
            options,
            controller,
            voice,
        )
        self._config = config = controller.config
        self._mpi = (options.get("mpi") or config.mpi_default or "none").partition("_v")[0]
        if self._mpi not in mpi.PLUGINS:
            raise voice.failure(f"Invalid MPI type '{self._mpi}', --mpi=list for acceptable types")
        self._cpu_bind, self._patience_s = launch.cpu_bind_of(options, voice), number(options, "immediate", voice)
        site = {"kill_on_bad_exit": str(int(config.kill_on_bad_exit)), "wait": str(config.wait_time), **options}
        self._manners = Manners(
            bool(number(site, "kill_on_bad_exit", voice)), number(site, "wait", voice) or 0, "no_kill" in options,
            "quit" if "quit_on_interrupt" in options else "pass" if "disable_status" in options else "tell",
        )  # fmt: skip
        self._heir = Heir(controller)
        self._inbox = Inbox(controller)

    def alone(self) -> int:
        """Run the step in a job of its own; its wait status."""
        self._job.argv, self._job.other_port = list(self._command[:1]), self._inbox.port
        try:
            (got,) = allocation.obtain(
                [self._job], self._controller, self._inbox, self._voice, self._patience_s,
                lambda job_id: self._heir.leave(step_id(job_id)),
            )  # fmt: skip
        except Refused as error:
            self._voice.complain(error.message)
            raise self._voice.failure(f"Unable to allocate resources: {error}") from error
        self._heir.leave(step_id(got.job_id))
        wait_status = 1 << 8
        try:
            wait_status = self._run(got)
        finally:
            allocation.give_back(got.job_id, wait_status, self._controller, self._voice)
            self._heir.leave(None)
        return wait_status

    def within(self, got: wire.Allocation) -> int:
        """Run the step in a job that is there."""
        wait_status = self._run(got)
        self._heir.leave(None)
        return wait_status

    def _run(self, got: wire.Allocation) -> int:
        self._inbox.catch(*allocation.ENDING, *PASSED_ON, signal.SIGWINCH)
        asked = step.request_for(self._job, got, self._options, self._voice)
        program = launch.program_of(self._command, self._options, asked.num_tasks, self._voice)
        nodes = Nodes(self._controller, expand(got.node_list))
        if self._job.oom_kill_step == 1 and nodes.version < Version.V24_11:
            raise self._voice.failure("--oom-kill-step needs nodes with flurmd, or with slurmd 24.11 or newer")
        self._voice.tell_more(f"jobid {got.job_id}: nodes({got.node_cnt}):`{got.node_list}'")
        made = step.create(asked, nodes.version, self._controller, self._inbox, self._voice, self._patience_s)
        own, layout = step_id(got.job_id, made.job_step_id), made.step_layout
        nodes.names = expand(layout.node_list)
        if "jobid" in self._options:
            self._heir.leave(own)
        request = launch.launch_request(own, made, self._job, self._options)
        environment = self._environment(got)
        environment |= step_variables(own.step_id, layout, self._inbox.port, "preserve_env" in self._options)
        try:
            request.argv = list(self._sent(program, own) if "bcast" in self._options else program)
            environment = _changed(environment, plugins.present().before_launch(request, program))
            files = self._files(own, layout.task_cnt, environment)
        except CommandError:  # no node knows of the step, so none will say that it is over
            self._controller.ask(MessageType.REQUEST_STEP_COMPLETE, wire.StepComplete(own, 0, layout.node_cnt - 1, 256))
            raise
        for name, tasks in zip(nodes.names, layout.tids, strict=True):
            self._voice.tell_more(f"launching StepId={name_of(own)} on host {name}, {len(tasks)} tasks: {[*tasks]}")
        self._around("prolog", environment)
        wait_status = self._launch(request, layout, nodes, environment, files)
        self._around("epilog", environment)
        return wait_status

    def _launch(
        self,
        request: wire.LaunchTasks,
        layout: wire.StepLayout,
        nodes: Nodes,
        environment: dict[str, str],
        files: tuple[Stream, Stream, Stream],
    ) -> int:
        source, out, err = files
        _make_room(layout.node_cnt)
        watch = Watch(request.step_id, layout, self._controller, self._voice, self._manners)
        told = environment | mpi.prepare(self._mpi, request.step_id, layout, nodes, self._config)
        if "pty" in self._options:
            watch.window = terminal.Window(self._config)
            told |= watch.window.variables
        key, labels = io_key(request.cred) or "", "label" in self._options
        streams = Streams(self._config, self._inbox, key, layout.tids, out.end, err.end, labels=labels)
        request.env = [f"{name}={value}" for name, value in told.items()]
        request.resp_port, request.io_port = [self._inbox.port], [streams.port]
        request.ifname, request.ofname, request.efname = (each.told for each in files)
        request.cred_version, request.mpi_plugin_id = nodes.version, mpi.plugin_id(self._mpi, nodes.version)
        request.oom_kill_step = {0: False, 1: True}.get(self._job.oom_kill_step, self._config.oom_kill_step)
        request.cpu_bind_type, request.cpu_bind = self._cpu_bind
        with terminal.raw("pty" in self._options):
            helper("launches tasks", lambda: self._ask_nodes(request, nodes)).start()
            if source.is_here:
                streams.feed(source.end, set(range(layout.node_cnt)))
            return watch.follow(self._inbox, streams)

    def _ask_nodes(self, request: wire.LaunchTasks, nodes: Nodes) -> None:
        for name, answer in nodes.ask_all(MessageType.REQUEST_LAUNCH_TASKS, request, LAUNCH_S).items():
            if isinstance(answer, Refused):
                self._inbox.put(NotLaunched(name, answer))

    def _environment(self, got: wire.Allocation) -> dict[str, str]:
        """What --export lets through, and what tells of the job."""
        asked = dict(each.split("=", 1) for each in self._job.environment if each)
        found = {name: value for name, value in asked.items() if name not in _OF_SBATCH}
        found |= allocation.variables_of(got, self._controller)
        if "jobid" in self._options:
            found |= {name: os.environ[name] for name in (*_OF_THE_JOB, *_OF_SBATCH) if name in os.environ}
        return found | ({"SLURM_JOB_NAME": name} if (name := self._options.get("job_name")) else {})

    def _files(self, own: wire.StepId, tasks: int, environment: dict[str, str]) -> tuple[Stream, Stream, Stream]:
        names = names_in(own.job_id, own.step_id, user_name(os.getuid()), environment)
        appends = self._job.open_mode == OpenMode.APPEND or (self._config.job_file_append and not self._job.open_mode)
        return streams_of(self._options, names, tasks, appends, self._voice)

    def _sent(self, program: list[str], own: wire.StepId) -> list[str]:
        """Copy the program to the nodes; one that goes into a folder is named by each of them."""
        given = self._options["bcast"] or ""
        target = given if given.startswith("/") else f"{self._job.work_dir}/{given}"
        Copy(own, self._controller, self._voice).send(program[0], target, replaces=True, keeps_times=True)
        return [target, *program[1:]]

    def _around(self, which: str, environment: dict[str, str]) -> None:
        """Run --prolog or --epilog here, else the site's, with the tasks' command line."""
        of_site = self._config.srun_prolog if which == "prolog" else self._config.srun_epilog
        path = self._options.get(which) or of_site or "none"
        try:
            if path.lower() != "none":
                subprocess.run([path, *self._command], env=os.environ | environment, check=False)
        except OSError as error:
            self._voice.complain(f"{which} {path}: {error.strerror}")


def _changed(environment: dict[str, str], changes: dict[str, str | None]) -> dict[str, str]:
    return {name: value for name, value in (environment | changes).items() if value is not None}


def _make_room(nodes: int) -> None:
    """For a connection to each node."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < nodes + 256:
        resource.setrlimit(resource.RLIMIT_NOFILE, (nodes + 256 if hard < 0 else min(nodes + 256, hard), hard))

"""srun: run tasks as a step of the job that this is in, or of a job that is made for them.

its parts (`parts`) -> the job (`steps.allocation`) -> the step (`step`, `whole`)
-> its launch on each node (`launch`, `ready`) -> its end (`watch`)
"""

from __future__ import annotations

import os
import resource
import signal
from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec

from flurm.client import clusters, plugins
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused, with_exit_variables
from flurm.client.sbatch.command import foretell
from flurm.client.sbatch.options import from_environment
from flurm.client.srun import launch, mpi, parts, step, whole
from flurm.client.srun.files import Share
from flurm.client.srun.heir import Heir
from flurm.client.srun.options import OPTIONS, in_force
from flurm.client.srun.parts import Part
from flurm.client.srun.ready import Ready
from flurm.client.srun.watch import PASSED_ON, Manners, Tasks, Watch
from flurm.client.steps import allocation, ends, groups, terminal
from flurm.client.steps.asking import described, number
from flurm.client.steps.inbox import Inbox
from flurm.client.steps.names import step_id
from flurm.client.steps.nodes import Nodes
from flurm.client.steps.streams import feed
from flurm.client.steps.voice import Voice
from flurm.node.launch_tasks import step_variables
from flurm.threads import helper
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType, OpenMode
from protocol.hostlist import expand
from protocol.versions import Version

__all__ = ["OPTIONS", "run"]

_OF_THE_JOB = ("SLURM_SUBMIT_DIR", "SLURM_SUBMIT_HOST", "SLURM_JOB_NAME")
_OF_SBATCH = ("SLURM_GET_USER_ENV", "SLURM_EXPORT_ENV", "SLURM_NTASKS", "SLURM_NPROCS")


@with_exit_variables()
def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """The exit status of the tasks."""
    written = parts.read(argv)
    given = [each for part in written for each in part.given]
    plugins.present().settle(given)
    voice = Voice("srun", "quiet" in dict(given), "verbose" in dict(given + from_environment(os.environ, OPTIONS)))
    written = parts.agreed(written, voice)
    options = in_force(written[0].given)
    if options.get("mpi") == "list":
        print("MPI plugin types are...", *mpi.PLUGINS, sep="\n\t")
        return 0
    if not written[-1].command:
        raise CommandError("srun: fatal: No command given to execute.")
    asked, job_id, got = None, 0, []
    if "jobid" in options:
        asked = clusters.of_the_allocation(dict(given), controller)
        job_id = parts.job_id_of(options, asked, voice)
        got = parts.job_of(job_id, written, asked, voice)
    packs = asked is not None and "cr_pack_nodes" in asked.config.select_type_parameters.lower()
    every = parts.within(written, got, job_id, voice, packs=packs) if got else parts.alone(written, voice)
    jobs = []
    for part in every:
        voice.tell_options(part.options)
        name = Path(part.command[0]).name if got else os.environ.get("SLURM_JOB_NAME") or Path(every[0].command[0]).name
        jobs.append(job := described(part.options, name, argv, voice))
        if every[1:] and not job.open_mode:  # they may share a file
            job.open_mode = OpenMode.APPEND
    asked = asked or clusters.choose("srun", clusters.named("srun", options, controller), jobs, controller)
    if "test_only" in options:
        return max(foretell(job, asked, "srun", is_part=len(jobs) > 1) for job in jobs)
    srun = _Srun(every, jobs, asked, voice)
    return ends.exit_status(srun.within(got, job_id) if got else srun.alone())


class _Srun:
    """One run. All options are read first: nobody is to wait for his job to hear of a typing error."""

    def __init__(
        self, every: list[Part], jobs: list[wire.JobDescription], controller: Controller, voice: Voice
    ) -> None:
        self._parts, self._jobs, self._controller, self._voice = every, jobs, controller, voice
        self._options = options = every[0].options
        """Those that hold for all parts are read here."""
        self._config = config = controller.config
        self._mpi = (options.get("mpi") or config.mpi_default or "none").partition("_v")[0]
        if self._mpi not in mpi.PLUGINS:
            raise voice.failure(f"Invalid MPI type '{self._mpi}', --mpi=list for acceptable types")
        for part, job in zip(every, jobs, strict=True):
            launch.cpu_bind_of(part.options, voice)
            is_tested = config.test_exec and not {"multi_prog", "container"} & part.options.keys()
            if is_tested and not launch.is_executable(part.command[0], job.work_dir or "."):
                raise CommandError(f"srun: fatal: Can not execute {part.command[0]}")
        self._patience_s = number(options, "immediate", voice)
        site = {"kill_on_bad_exit": str(int(config.kill_on_bad_exit)), "wait": str(config.wait_time), **options}
        self._manners = Manners(
            bool(number(site, "kill_on_bad_exit", voice)), number(site, "wait", voice) or 0, "no_kill" in options,
            "quit" if "quit_on_interrupt" in options else "pass" if "disable_status" in options else "tell",
        )  # fmt: skip
        self._heir = Heir(controller)
        self._inbox = Inbox(controller)
        self._is_called_off = False

    def alone(self) -> int:
        """Run the step in a job of its own; its wait status."""
        for part, job in zip(self._parts, self._jobs, strict=True):
            job.argv, job.other_port = list(part.command[:1]), self._inbox.port
        try:
            got = allocation.obtain(
                self._jobs, self._controller, self._inbox, self._voice, self._patience_s,
                lambda job_id: self._heir.leave(step_id(job_id)),
            )  # fmt: skip
            self._heir.leave(step_id(job_id := got[0].job_id))
            allocation.await_nodes(got, self._controller, self._inbox, self._voice, self._voice.tell_more)
        except Refused as error:
            self._voice.complain(error.message)
            raise self._voice.failure(f"Unable to allocate resources: {error}") from error
        wait_status = 1 << 8
        try:
            wait_status = self._run(got, job_id)
        finally:
            allocation.give_back(job_id, NO_VAL if self._is_called_off else wait_status, self._controller, self._voice)
            self._heir.leave()
        return wait_status

    def within(self, got: list[wire.Allocation], job_id: int) -> int:
        """Run the step in a job that is there."""
        wait_status = self._run(got, job_id)
        self._heir.leave()
        return wait_status

    def _run(self, got: list[wire.Allocation], job_id: int) -> int:
        """`got` is what each part of the job has, and `job_id` what the tasks are to call it."""
        self._inbox.catch(*allocation.ENDING, *PASSED_ON, signal.SIGWINCH)
        asked, programs = [], []
        for part, job in zip(self._parts, self._jobs, strict=True):
            own = got[part.group]
            asked.append(step.request_for(job, own, part.options, self._voice))
            programs.append(launch.program_of(part.command, part.options, asked[-1].num_tasks, self._voice))
            cpus = ",".join(f"{n}(x{times})" for n, times in zip(own.cpus_per_node, own.cpu_count_reps, strict=True))
            self._voice.tell_more(f"jobid {own.job_id}: nodes({own.node_cnt}):`{own.node_list}', cpu counts: {cpus}")
        nodes = Nodes(self._controller, [name for part in self._parts for name in expand(got[part.group].node_list)])
        if any(job.oom_kill_step == 1 for job in self._jobs) and nodes.version < Version.V24_11:
            raise self._voice.failure("--oom-kill-step needs nodes with flurmd, or with slurmd 24.11 or newer")
        requests: list[wire.LaunchTasks] = []
        try:
            layouts = self._create(asked, programs, nodes.version, requests)
            layout = whole.layout_of(layouts)
            mpi.check(self._mpi, layout, self._voice)
            ready = self._ready(requests, layouts, got, job_id)
        except CommandError:  # no node knows of the step, so none will say that it is over
            for each in requests:
                over = wire.StepComplete(each.step_id, 0, each.nnodes - 1, 256)
                self._controller.ask(MessageType.REQUEST_STEP_COMPLETE, over)
            raise
        if requests[1:]:
            whole.tell_places(requests, layout, got[0].job_id if got[1:] else NO_VAL)
        for part_ready in ready:
            part_ready.around("prolog")
        wait_status = self._launch(ready, layouts, nodes.among(expand(layout.node_list)))
        for part_ready in ready:
            part_ready.around("epilog")
        return wait_status

    def _create(
        self,
        asked: list[wire.StepCreateRequest],
        programs: list[list[str]],
        version: int,
        requests: list[wire.LaunchTasks],
    ) -> list[wire.StepLayout]:
        """Have the parts made, one after the other; `requests` gets the launch of each as soon as it is there."""
        made: list[wire.StepCreateResponse] = []
        for part, job, program in zip(self._parts, self._jobs, programs, strict=True):
            wanted = step.join(asked, made)
            made.append(step.create(wanted, version, self._controller, self._inbox, self._voice, self._patience_s))
            own = step_id(wanted.step_id.job_id, made[-1].job_step_id, wanted.step_id.step_het_comp)
            requests.append(request := launch.launch_request(own, made[-1], job, part.options, version))
            request.argv, request.stepmgr = list(program), made[-1].stepmgr
            request.cred_version, request.mpi_plugin_id = version, mpi.plugin_id(self._mpi, version)
            if "jobid" in self._options:
                self._heir.leave(*(each.step_id for each in requests))
        return [each.step_layout for each in made]

    def _ready(
        self, requests: list[wire.LaunchTasks], layouts: list[wire.StepLayout], got: list[wire.Allocation], job_id: int
    ) -> list[Ready]:
        changes: dict[str, str | None] = {}
        for request in requests:
            changes |= plugins.present().before_launch(request, [word or "" for word in request.argv])
        told = dict.fromkeys(("SLURM_JOB_ID", "SLURM_JOBID"), str(job_id))
        if layouts[1:]:
            told |= whole.job_variables(layouts, [got[part.group] for part in self._parts])
        if got[1:] and "jobid" not in self._options:
            told = groups.of_groups([allocation.variables_of(each, self._controller) for each in got]) | told
        ready, layout = [], whole.layout_of(layouts)
        for part, job, request, first in zip(
            self._parts, self._jobs, requests, whole.first_tasks(layouts), strict=True
        ):
            # A shell in a job of its own hands the distribution on to all its steps: only one that was asked for.
            own = msgspec.structs.replace(layout, task_dist=(request if "jobid" in part.options else job).task_dist)
            environment = self._environment(part, job, got[part.group]) | told
            environment |= step_variables(
                request.step_id.step_id, own, self._inbox.port, "preserve_env" in part.options
            )
            share = Share(range(first, first + request.ntasks), layout.task_cnt)
            environment = _changed(environment, changes)
            ready.append(Ready(part, job, request, share, environment, self._controller, self._voice))
        return ready

    def _environment(self, part: Part, job: wire.JobDescription, got: wire.Allocation) -> dict[str, str]:
        """What --export lets through, and what tells of the job."""
        asked = dict(each.split("=", 1) for each in job.environment if each)
        found = {name: value for name, value in asked.items() if name not in _OF_SBATCH}
        found = groups.for_tasks(found, os.environ, part.variables)
        found |= allocation.variables_of(got, self._controller) | launch.variables_of(job)
        found |= {"SLURM_OVERCOMMIT": "1"} if job.overcommit == 1 else {}
        if "jobid" in part.options:
            found |= {name: part.variables[name] for name in (*_OF_THE_JOB, *_OF_SBATCH) if name in part.variables}
        return found | ({"SLURM_JOB_NAME": name} if (name := part.options.get("job_name")) else {})

    def _launch(self, ready: list[Ready], layouts: list[wire.StepLayout], nodes: Nodes) -> int:
        _make_room(len(nodes.names))
        first = ready[0].request
        known_as = first.step_id if first.het_job_id == NO_VAL else step_id(first.het_job_id, first.step_id.step_id)
        told = mpi.prepare(self._mpi, known_as, whole.layout_of(layouts), nodes, self._config)
        has_window = "pty" in self._options
        window = terminal.Window(self._config, terminal.handle_of(self._options, self._voice)) if has_window else None
        told |= window.variables if window else {}
        tasks, takers = [], []
        for each, layout in zip(ready, layouts, strict=True):
            streams = each.listen(self._inbox, told)
            tasks.append(Tasks(each.request.step_id, layout, streams))
            takers += [(end, streams, set(range(layout.node_cnt))) for end in each.sources]
        watch = Watch(tasks, self._controller, self._voice, self._manners)
        watch.window = window
        with terminal.raw(has_window):
            for each in ready:
                helper("launches tasks", partial(each.launch, nodes, self._inbox)).start()
            feed(takers)
            wait_status = watch.follow(self._inbox)
        self._is_called_off = watch.is_called_off
        return wait_status


def _changed(environment: dict[str, str], changes: dict[str, str | None]) -> dict[str, str]:
    return {name: value for name, value in (environment | changes).items() if value is not None}


def _make_room(nodes: int) -> None:
    """For a connection to each node."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < nodes + 256:
        resource.setrlimit(resource.RLIMIT_NOFILE, (nodes + 256 if hard < 0 else min(nodes + 256, hard), hard))

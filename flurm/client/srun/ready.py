"""A part of a step that the controller has made: its program, variables and files here, and its launch on the nodes."""

from __future__ import annotations

import os
import subprocess

from flurm.client.connection import Controller
from flurm.client.errors import Refused
from flurm.client.jobs import ranges
from flurm.client.sbcast.command import Copy
from flurm.client.srun import launch
from flurm.client.srun.files import Share, inputs_of, streams_of
from flurm.client.srun.parts import Part
from flurm.client.srun.watch import NotLaunched
from flurm.client.steps.inbox import Inbox
from flurm.client.steps.names import name_of
from flurm.client.steps.nodes import Nodes
from flurm.client.steps.streams import Streams
from flurm.client.steps.voice import Voice
from flurm.client.texts import user_name
from flurm.config.cpu_binds import with_usual_binding
from flurm.node.filenames import names_in
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType, OpenMode
from protocol.credential import io_key
from protocol.hostlist import expand

__all__ = ["Ready"]

LAUNCH_S = 3600.0
"""A node answers when the job's prolog is over."""


class Ready:
    """Its files are open, and with --bcast its program is on the nodes. Raises CommandError."""

    def __init__(
        self,
        part: Part,
        job: wire.JobDescription,
        request: wire.LaunchTasks,
        share: Share,
        environment: dict[str, str],
        controller: Controller,
        voice: Voice,
    ) -> None:
        self.request, self._part, self._environment, self._voice = request, part, environment, voice
        self._config = config = controller.config
        own = request.step_id
        if "bcast" in part.options:  # one that goes into a folder is named by each node
            given = part.options["bcast"] or ""
            target = given if given.startswith("/") else f"{job.work_dir}/{given}"
            copy = Copy(wire.SelectedStep(own, NO_VAL, NO_VAL), controller, voice)
            copy.send(request.argv[0] or "", target, replaces=True, keeps_times=True)
            request.argv[0] = target
        names = names_in(own.job_id, own.step_id, user_name(os.getuid()), environment)
        appends = job.open_mode == OpenMode.APPEND or (config.job_file_append and not job.open_mode)
        source, self._out, self._err = files = streams_of(part.options, names, share, appends, voice)
        self.sources, self._first_task = inputs_of(source, share), share.own.start
        request.ifname, request.ofname, request.efname = (each.told for each in files)
        request.oom_kill_step = {0: False, 1: True}.get(job.oom_kill_step, config.oom_kill_step)
        wish, request.cpu_bind = launch.cpu_bind_of(part.options, voice)
        usual = int(launch.implied_unit(part.options, part.variables)) or request.cpu_bind_type
        request.cpu_bind_type = with_usual_binding(wish, usual)
        self._tasks = [each.global_task_ids for each in request.node_tasks]
        for name, tasks in zip(expand(request.complete_nodelist), self._tasks, strict=True):
            which = f"[{ranges(tasks)}]" if tasks[1:] else ranges(tasks)
            voice.tell_more(f"launching StepId={name_of(own)} on host {name}, {len(tasks)} tasks: {which}")

    def around(self, which: str) -> None:
        """Run --prolog or --epilog here, else the site's, with the tasks' command line."""
        of_site = self._config.srun_prolog if which == "prolog" else self._config.srun_epilog
        path = self._part.options.get(which) or of_site or "none"
        try:
            if path.lower() != "none":
                subprocess.run([path, *self._part.command], env=os.environ | self._environment, check=False)
        except OSError as error:
            self._voice.complain(f"{which} {path}: {error.strerror}")

    def listen(self, inbox: Inbox, told: dict[str, str]) -> Streams:
        """Begin to wait for its tasks, which are `told` this as well."""
        request, labels = self.request, "label" in self._part.options
        key, out, err = io_key(request.cred) or "", self._out.end, self._err.end
        streams = Streams(self._config, inbox, key, self._tasks, out, err, labels=labels, first_task=self._first_task)
        request.env = [f"{name}={value}" for name, value in (self._environment | told).items()]
        request.resp_port, request.io_port = [inbox.port], [streams.port]
        return streams

    def launch(self, nodes: Nodes, inbox: Inbox) -> None:
        """Ask its own among these nodes; the inbox hears of those that refuse."""
        own = nodes.among(expand(self.request.complete_nodelist))
        for name, answer in own.ask_all(MessageType.REQUEST_LAUNCH_TASKS, self.request, LAUNCH_S).items():
            if isinstance(answer, Refused):
                inbox.put(NotLaunched(self.request.step_id, name, answer))

"""Local preparation of a created step component, and its launch on the nodes."""

import os
import subprocess

import protocol.messages.interactive as wire
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.formatting import user_name
from flurm.client.jobs import format_id_ranges
from flurm.client.sbcast.command import FileBroadcaster
from flurm.client.srun import launch
from flurm.client.srun.het_components import StepComponent
from flurm.client.srun.monitor import LaunchFailed
from flurm.client.srun.redirection import TaskRange, open_redirections, stdin_sources
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.inbox import Inbox
from flurm.client.steps.node_client import NodeClient
from flurm.client.steps.step_ids import format_step_id
from flurm.client.steps.streams import StdioServer
from flurm.config.cpu_bind import with_default_binding
from flurm.slurm.launch.filenames import srun_filename_spec
from protocol.constants import NO_VAL, MessageType, OpenMode
from protocol.credential import get_io_key
from protocol.hostlist import expand

LAUNCH_TIMEOUT_S = 3600.0
"""A node does not respond until the job's prolog has finished."""


class ComponentLauncher:
    """The launcher of one step component.

    The constructor opens its I/O files and, with --bcast, copies its program to the nodes. Raises CommandError.
    """

    def __init__(
        self,
        component: StepComponent,
        job: wire.JobDescription,
        request: wire.LaunchTasks,
        task_range: TaskRange,
        environment: dict[str, str],
        controller: ControllerClient,
        log: CommandLog,
    ) -> None:
        """Open a step component's I/O files and, with --bcast, copy its program to the nodes.

        Also completes `request` with the file names, CPU binding and OOM policy. `environment` is the tasks'
        environment. Raises CommandError.
        """
        self.request, self._component, self._environment, self._log = request, component, environment, log
        self._config = config = controller.config
        step = request.step_id
        if "bcast" in component.options:  # If the target is a directory, each node chooses the file name.
            destination = component.options["bcast"] or ""
            target = destination if destination.startswith("/") else f"{job.work_dir}/{destination}"
            broadcaster = FileBroadcaster(wire.SelectedStep(step, NO_VAL, NO_VAL), controller, log)
            compress = (component.options.get("compress", "none") or "lz4").lower() == "lz4"
            broadcaster.send(request.argv[0] or "", target, overwrite=True, preserve_times=True, compress=compress)
            request.argv[0] = target
        spec = srun_filename_spec(step.job_id, step.step_id, user_name(os.getuid()), environment)
        appends = job.open_mode == OpenMode.APPEND or (config.job_file_append and not job.open_mode)
        source, self._out, self._err = files = open_redirections(component.options, spec, task_range, appends, log)
        self.sources, self._first_task = stdin_sources(source, task_range), task_range.task_ids.start
        request.ifname, request.ofname, request.efname = (item.remote_spec for item in files)
        request.oom_kill_step = {0: False, 1: True}.get(job.oom_kill_step, config.oom_kill_step)
        requested_bind, request.cpu_bind = launch.parse_cpu_bind(component.options, log)
        default_bind = int(launch.implied_cpu_bind(component.options, component.variables)) or request.cpu_bind_type
        request.cpu_bind_type = with_default_binding(requested_bind, default_bind)
        self._tasks = [item.global_task_ids for item in request.node_tasks]
        for name, tasks in zip(expand(request.complete_nodelist), self._tasks, strict=True):
            task_list = f"[{format_id_ranges(tasks)}]" if tasks[1:] else format_id_ranges(tasks)
            log.verbose(f"launching StepId={format_step_id(step)} on host {name}, {len(tasks)} tasks: {task_list}")

    def run_script(self, kind: str) -> None:
        """Run srun's "prolog" or "epilog" locally with the tasks' command line. Defaults to the site's script."""
        site_script = self._config.srun_prolog if kind == "prolog" else self._config.srun_epilog
        path = self._component.options.get(kind) or site_script or "none"
        try:
            if path.lower() != "none":
                subprocess.run([path, *self._component.command], env=os.environ | self._environment, check=False)
        except OSError as error:
            self._log.error(f"{kind} {path}: {error.strerror}")

    def listen(self, inbox: Inbox, extra_env: dict[str, str]) -> StdioServer:
        """Start listening for task I/O, and add the ports, environment and `extra_env` to the request."""
        request, labels = self.request, "label" in self._component.options
        key, out, err = get_io_key(request.cred) or "", self._out.endpoint, self._err.endpoint
        streams = StdioServer(
            self._config, inbox, key, self._tasks, out, err, labels=labels, first_task=self._first_task
        )
        request.env = [f"{name}={value}" for name, value in (self._environment | extra_env).items()]
        request.resp_port, request.io_port = [inbox.port], [streams.port]
        return streams

    def launch(self, nodes: NodeClient, inbox: Inbox) -> None:
        """Send the launch request to this step component's nodes.

        Each failure is posted as a `LaunchFailed` to `inbox`, srun's event queue.
        """
        targets = nodes.subset(expand(self.request.complete_nodelist))
        for name, response in targets.request_all(
            MessageType.REQUEST_LAUNCH_TASKS, self.request, LAUNCH_TIMEOUT_S
        ).items():
            if isinstance(response, RpcError):
                inbox.put(LaunchFailed(self.request.step_id, name, response))

"""salloc: hold an allocation while a local command runs, by default a shell."""

import os
import pwd
import signal
import subprocess
import sys
import time
from collections.abc import Callable

from flurm.client import cluster_selection, plugins, work_directory
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError, exit_status_overrides
from flurm.client.hostfiles import HOSTFILE_ENV_VAR, expand_hostfiles
from flurm.client.options import ParsedOptions, flag, optional_arg, parse
from flurm.client.sbatch.options import collect_options, inherited_options, options_from_env, resolve_options
from flurm.client.sbatch.request import Options
from flurm.client.steps import allocation, het_environment
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.inbox import Inbox
from flurm.client.steps.job_options import build_interactive_job, build_option_table, cap_nodes_to_tasks, int_option
from flurm.client.steps.wait_statuses import exit_status
from flurm.config import Config
from flurm.slurm.launch.environment import arbitrary_task_counts, compress_counts, tasks_per_node
from flurm.util.threads import background_thread
from protocol import messages as wire
from protocol.constants import NO_VAL, NO_VAL16

OPTIONS = build_option_table(
    (
        flag("bell", env_var="SALLOC_BELL"),
        optional_arg("kill_command", "K", env_var="SALLOC_KILL_CMD"),
        flag("no_bell", env_var="SALLOC_NO_BELL"),
        flag("no_shell"),
    ),
    "SALLOC",
)
_PROPAGATION_ENV_PREFIXES = ("SLURM_RLIMIT_", "SLURM_UMASK", "SLURM_PRIO_PROCESS")
"""Variables that each srun sets for itself."""
_NTASKS_ENV_VARS = ("SLURM_NTASKS", "SLURM_NPROCS")
_NOT_FOUND_WAIT_STATUS = 1 << 8


@exit_status_overrides
def run(argv: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run salloc and return the exit status of the user's command."""
    parsed_components, command = [], [":", *argv]
    while command[:1] == [":"]:
        parsed, command = parse("salloc", OPTIONS + plugins.active_hooks().options, command[1:], stop_at_operand=True)
        parsed_components.append(parsed)
    if cli_filter := plugins.active_filter():
        env_options = dict(options_from_env(os.environ, OPTIONS))
        parsed_components = [cli_filter.apply(env_options, item, command) for item in parsed_components]
    parsed = [item for component in parsed_components for item in component]
    plugins.active_hooks().apply_options(parsed)
    log = CommandLog(
        "salloc", "quiet" in dict(parsed), "verbose" in dict(parsed + options_from_env(os.environ, OPTIONS))
    )
    component_options = _resolve_component_options(parsed_components, log)
    options = {name: value for component in component_options[::-1] for name, value in component.items()}
    jobs = [
        build_interactive_job(item, "no-shell" if "no_shell" in options else "interactive", argv, log)
        for item in component_options
    ]
    kill_signal = _parse_kill_command(options, log)
    client = cluster_selection.choose_cluster(
        "salloc", cluster_selection.requested_clusters("salloc", options, controller), jobs, controller
    )
    inbox = Inbox(client)
    for job, item in zip(jobs, component_options, strict=True):
        job.other_port = 0 if "no_shell" in options else inbox.port
        work_directory.add_note(job, client, is_chosen="chdir" in item, command=command)
    try:
        allocations = allocation.allocate(
            jobs, client, inbox, log, int_option(options, "immediate", log),
            lambda job_id: log.info(f"Pending job allocation {job_id}"),
        )  # fmt: skip
        log.info(f"Granted job allocation {allocations[0].job_id}")
        allocation.await_nodes(allocations, client, inbox, log, log.info)
    except RpcError as error:
        log.error(error.message)
        raise log.make_error(f"Job submit/allocate failed: {error}") from error
    if cli_filter:
        cli_filter.post_submit(allocations[0].job_id)
    if "bell" in options and "no_bell" not in options and sys.stdout.isatty():
        print("\a", end="", flush=True)
    if "no_shell" in options:
        return 0
    return _AllocationSession(allocations, client, inbox, log, kill_signal).run(
        command or _default_shell_command(client.config), jobs
    )


def _resolve_component_options(parsed_components: list[ParsedOptions], log: CommandLog) -> list[Options]:
    """Return the effective options of each hetjob component. An ordinary job has one component."""
    components: list[Options] = []
    env_options = dict(options_from_env(os.environ, OPTIONS))
    for cli_options in map(collect_options, parsed_components):
        inherited = inherited_options(components[-1], env_options | cli_options) if components else {}
        merged = expand_hostfiles(
            resolve_options(inherited | env_options, cli_options, "salloc", OPTIONS),
            "salloc",
            os.environ.get(HOSTFILE_ENV_VAR),
        )
        components.append(cap_nodes_to_tasks(merged, log))
        log.dump_options(components[-1])
    return components


class _AllocationSession:
    """An allocation that salloc holds while the user's command runs.

    The command receives `kill_signal` if the allocation is revoked.
    """

    def __init__(
        self,
        allocations: list[wire.Allocation],
        controller: ControllerClient,
        inbox: Inbox,
        log: CommandLog,
        kill_signal: int,
    ) -> None:
        """Take charge of salloc's granted allocations, one per hetjob component.

        `inbox` delivers signals and the controller's messages. `kill_signal` is sent to the user's command if the
        allocation is revoked; 0 has no effect.
        """
        self._allocations, self._controller, self._inbox, self._log, self._kill_signal = (
            allocations,
            controller,
            inbox,
            log,
            kill_signal,
        )
        self._job_id = allocations[0].job_id
        self._is_held = True
        self._end_time_s = float("inf")

    def run(self, command: list[str], jobs: list[wire.JobDescription]) -> int:
        """Run the command, release the allocation and return the exit status."""
        try:
            child = subprocess.Popen(command, env=self._build_environment(jobs), cwd=jobs[0].work_dir, close_fds=False)
        except OSError as error:
            is_missing = isinstance(error, FileNotFoundError) and error.filename == command[0]
            self._log.error(
                f'Unable to find command "{command[0]}"' if is_missing else f"{error.filename}: {error.strerror}"
            )
            return self._release(_NOT_FOUND_WAIT_STATUS)
        background_thread("waits for the command", lambda: self._inbox.put(child.wait())).start()
        while child.returncode is None:
            self._handle_event(self._inbox.next_event(), child)
        return self._release(-child.returncode if child.returncode < 0 else child.returncode << 8)

    def _handle_event(self, event: object, child: subprocess.Popen[bytes]) -> None:
        """Handle a signal or a controller message while salloc's command, `child`, runs.

        SIGHUP and SIGTERM release the allocation and are forwarded. A revoked allocation sends the command its
        `--kill-command` signal.
        """
        job_id = self._job_id
        match event:
            # The child gets keyboard signals directly.
            case signal.Signals() if event in (signal.SIGHUP, signal.SIGTERM):
                self._release(0)
                child.send_signal(event)
            case wire.SrunUserMessage(msg=text):
                self._log.info(text)
            case wire.SrunNodeFail(nodelist=nodes):
                self._log.error(f"Node failure on {nodes}")
            case wire.SrunTimeout(timeout=end_time_s):
                self._end_time_s = end_time_s
            case wire.StepId() if event.job_id == job_id and self._is_held:
                self._is_held = False
                timed_out = self._end_time_s <= time.time()
                subject = (
                    f"{job_id} has exceeded its time limit and its allocation" if timed_out else f"allocation {job_id}"
                )
                self._log.info(f"Job {subject} has been revoked.")
                child.send_signal(self._kill_signal)

    def _release(self, wait_status: int) -> int:
        """Release the allocation if it is still held, and convert `wait_status` to an exit status."""
        if self._is_held:
            self._is_held = False
            self._log.info(f"Relinquishing job allocation {self._job_id}")
            allocation.release(self._job_id, wait_status, self._controller, self._log)
        return exit_status(wait_status)

    def _build_environment(self, jobs: list[wire.JobDescription]) -> dict[str, str]:
        """Return the environment of salloc's command, merged over all hetjob components."""
        env = het_environment.merge_components(
            [self._component_environment(job, granted) for job, granted in zip(jobs, self._allocations, strict=True)]
        )
        tasks = [job.num_tasks for job in jobs]
        return env | dict.fromkeys(() if NO_VAL in tasks else _NTASKS_ENV_VARS, str(sum(tasks)))

    def _component_environment(self, job: wire.JobDescription, granted: wire.Allocation) -> dict[str, str]:
        """Return one job component's environment plus the SLURM_* variables of its allocation."""
        job_env = dict(
            entry.split("=", 1)
            for entry in job.environment
            if entry and not entry.startswith(_PROPAGATION_ENV_PREFIXES)
        )
        per_task = 1 if job.cpus_per_task == NO_VAL16 else job.cpus_per_task
        listed = arbitrary_task_counts(filter(None, job.environment), granted.node_list or "", job.num_tasks)
        tasks = listed or tasks_per_node(job.num_tasks, per_task, allocation.cpus_per_node(granted))
        extra_env = {"SLURM_TASKS_PER_NODE": compress_counts(tasks), "SLURM_NODE_ALIASES": "(null)"}
        extra_env |= dict.fromkeys(_NTASKS_ENV_VARS if job.num_tasks != NO_VAL else (), str(job.num_tasks))
        extra_env |= {"SLURM_OVERCOMMIT": "1"} if job.overcommit == 1 else {}
        extra_env |= {"SLURM_NETWORK": job.network} if job.network else {}
        return job_env | extra_env | allocation.allocation_env(granted, self._controller)


def _parse_kill_command(options: Options, log: CommandLog) -> int:
    """Return the signal selected by `--kill-command`, or 0 if the option is absent."""
    if "kill_command" not in options:
        return 0
    name = (options["kill_command"] or ("HUP" if os.isatty(0) else "TERM")).upper().removeprefix("SIG")
    try:
        return signal.Signals(int(name)) if name.isdecimal() else signal.Signals[f"SIG{name}"]
    except KeyError, ValueError:
        raise log.make_error("Invalid --kill-command specification", 255) from None


def _default_shell_command(config: Config) -> list[str]:
    """Return the command for a local shell, or for one on the first node with `use_interactive_step`."""
    if "use_interactive_step" not in (config.launch_parameters or "").lower():
        try:
            return [os.environ.get("SHELL") or pwd.getpwuid(os.getuid()).pw_shell]
        except KeyError:
            return ["/bin/sh"]
    flags = "-EP" if sys.flags.ignore_environment else "-P"
    line = f'exec "$0" {flags} -m flurm.client.main srun {config.interactive_step_options}'
    return ["/bin/sh", "-c", line, sys.executable]

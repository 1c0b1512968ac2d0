"""srun: run tasks as a step of the current job, or of a new job.

srun parses the step's components (`het_components`), gets an allocation (`steps.allocation`), creates the step (`step`,
`het_layout`), launches it on each node (`launch`, `launcher`) and waits for it to end (`monitor`).
"""

import os
import resource
import signal
from collections.abc import Callable
from copy import copy
from functools import partial

import msgspec

import protocol.messages.interactive as wire
from flurm.client import caller, cluster_selection, plugins, work_directory
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError, exit_status_overrides
from flurm.client.job_names import name_of_command
from flurm.client.options import ParsedOptions
from flurm.client.sbatch.command import run_test_only
from flurm.client.sbatch.options import options_from_env, select_flurm_options
from flurm.client.srun import async_step, het_components, het_layout, launch, mpi, step
from flurm.client.srun.het_components import StepComponent
from flurm.client.srun.launcher import ComponentLauncher
from flurm.client.srun.monitor import FORWARDED_SIGNALS, ComponentTasks, StepMonitor, TerminationPolicy
from flurm.client.srun.options import OPTIONS, effective_options
from flurm.client.srun.redirection import TaskRange
from flurm.client.srun.shepherd import Shepherd
from flurm.client.steps import allocation, het_environment, terminal, wait_statuses
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.inbox import Inbox
from flurm.client.steps.job_options import build_interactive_job, int_option
from flurm.client.steps.node_client import NodeClient
from flurm.client.steps.step_ids import make_step_id
from flurm.client.steps.streams import start_stdin_forwarding
from flurm.slurm.launch.launch_tasks import step_variables
from flurm.util.threads import background_thread
from protocol.constants import NO_VAL, MessageType, OpenMode, StepFlag
from protocol.hostlist import expand
from protocol.versions import Version

__all__ = ["OPTIONS", "run"]

_TERMINAL_OPTIONS = {"pty", "prolog", "epilog"}
"""These control the terminal, or run a program that may."""
_JOB_ENV_VARS = ("SLURM_SUBMIT_DIR", "SLURM_SUBMIT_HOST", "SLURM_JOB_NAME")
_SBATCH_ENV_VARS = ("SLURM_GET_USER_ENV", "SLURM_EXPORT_ENV", "SLURM_NTASKS", "SLURM_NPROCS")


@exit_status_overrides
def run(argv: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run srun and return the exit status of the tasks."""
    segments = het_components.parse_segments(argv)
    if cli_filter := plugins.active_filter():
        env_options = dict(options_from_env(os.environ, OPTIONS))
        segments = [item._replace(parsed=cli_filter.apply(env_options, item.parsed, item.command)) for item in segments]
    parsed = [item for component in segments for item in component.parsed]
    plugins.active_hooks().apply_options(parsed)
    given = dict(parsed + options_from_env(os.environ, OPTIONS))
    if given.keys() & _TERMINAL_OPTIONS:
        caller.require_own_process()
    log = CommandLog("srun", "quiet" in dict(parsed), "verbose" in given)
    segments = het_components.propagate_step_options(segments, log)
    options = effective_options(segments[0].parsed)
    if options.get("mpi") == "list":
        print("MPI plugin types are...", *mpi.PLUGINS, sep="\n\t")
        return 0
    if not segments[-1].command:
        raise CommandError("srun: fatal: No command given to execute.")
    client, job_id, allocs = None, 0, []
    if "jobid" in options:
        client = cluster_selection.allocation_cluster(dict(parsed), controller)
        job_id = het_components.resolve_jobid_option(options, client, log)
        allocs = het_components.fetch_allocations(job_id, segments, client, log)
    pack_nodes = client is not None and "cr_pack_nodes" in client.config.select_type_parameters.lower()
    is_exact = client is None or "srun_exclusive_allocation" not in (client.config.launch_parameters or "").lower()
    components = (
        het_components.for_existing_job(
            segments, allocs, job_id, log, pack_nodes=pack_nodes, exclusive_is_exact=is_exact
        )
        if allocs
        else het_components.for_new_job(segments, log)
    )
    jobs = []
    for component in components:
        log.dump_options(component.options)
        name = (
            name_of_command(component.command)
            if allocs
            else os.environ.get("SLURM_JOB_NAME") or name_of_command(components[0].command)
        )
        jobs.append(job := build_interactive_job(component.options, name, argv, log))
        if components[1:] and not job.open_mode:  # Components may share an output file.
            job.open_mode = OpenMode.APPEND
    client = client or cluster_selection.choose_cluster(
        "srun", cluster_selection.requested_clusters("srun", options, controller), jobs, controller
    )
    for component, job in zip(components, jobs, strict=True):
        if image_options := select_flurm_options(component.options):
            _add_image_options(job, image_options, client, log)
    if "test_only" in options:
        return max(run_test_only(job, client, "srun", is_component=len(jobs) > 1) for job in jobs)
    srun = _Srun(components, jobs, client, log)
    return wait_statuses.exit_status(srun.run_in_existing_job(allocs, job_id) if allocs else srun.run_in_new_job())


def _add_image_options(
    job: wire.JobDescription, given: ParsedOptions, client: ControllerClient, log: CommandLog
) -> None:
    """Add the container options to the description of a new job or a step. Raises CommandError."""
    from flurm.client import fault_tolerance

    try:
        fault_tolerance.add_options(job, given)
        fault_tolerance.step_container(job)
        fault_tolerance.check_support(job, client)
    except RpcError as error:
        raise log.make_error(error.message or str(error)) from None
    except CommandError as error:
        raise log.make_error(str(error)) from None


class _Srun:
    """One invocation of srun. Options are validated first, so a typo is reported before any queueing."""

    def __init__(
        self,
        components: list[StepComponent],
        jobs: list[wire.JobDescription],
        controller: ControllerClient,
        log: CommandLog,
    ) -> None:
        """Validate srun's options, fork the cleanup process and start listening for messages.

        `jobs` has the job description of each step component. The cleanup process ends the job or step if srun is
        killed. Raises CommandError.
        """
        self._components, self._jobs, self._controller, self._log = components, jobs, controller, log
        self._options = options = components[0].options
        """The source of the options that apply to all components."""
        self._config = config = controller.config
        self._mpi = (options.get("mpi") or config.mpi_default or "none").partition("_v")[0]
        if self._mpi not in mpi.PLUGINS:
            raise log.make_error(f"Invalid MPI type '{self._mpi}', --mpi=list for acceptable types")
        async_step.check_options(components, self._mpi, log)
        for component, job in zip(components, jobs, strict=True):
            if (component.options.get("compress") or "lz4").lower() not in ("lz4", "none"):
                raise log.make_error("Invalid --compress specification: the only supported type is lz4")
            launch.parse_cpu_bind(component.options, log)
            checks_executable = config.test_exec and not {"multi_prog", *launch.CONTAINER_OPTIONS} & {
                *component.options
            }
            if checks_executable and not launch.is_executable(component.command[0], job.work_dir or "."):
                raise CommandError(f"srun: fatal: Can not execute {component.command[0]}")
        self._timeout_s = int_option(options, "immediate", log)
        self._max_rpcs, self._rpc_timeout_s = (int_option(options, name, log) for name in ("threads", "msg_timeout"))
        if self._max_rpcs == 0:
            raise log.make_error('Invalid numeric value "0" for --threads.')
        ignored_signals = _parse_ignored_signals(options.get("ignore_signals") or "", log)
        with_defaults = {
            "kill_on_bad_exit": str(int(config.kill_on_bad_exit)),
            "wait": str(config.wait_time),
            **options,
        }
        self._policy = TerminationPolicy(
            bool(int_option(with_defaults, "kill_on_bad_exit", log)),
            int_option(with_defaults, "wait", log) or 0,
            "no_kill" in options,
            "quit" if "quit_on_interrupt" in options else "pass" if "disable_status" in options else "tell",
        )
        self._shepherd = Shepherd(controller)
        self._inbox = Inbox(controller)
        self._inbox.ignore_signals(*ignored_signals)
        self._was_interrupted = False

    def run_in_new_job(self) -> int:
        """Allocate a job, run the step in it, release it, and return the step's wait status."""
        for component, job in zip(self._components, self._jobs, strict=True):
            job.argv, job.other_port = list(component.command[:1]), self._inbox.port
        requests = [*map(copy, self._jobs)]  # The steps need no note.
        for component, job in zip(self._components, requests, strict=True):
            is_chosen = "chdir" in component.options
            work_directory.add_note(job, self._controller, is_chosen=is_chosen, command=component.command)
        try:
            allocs = allocation.allocate(
                requests, self._controller, self._inbox, self._log, self._timeout_s,
                lambda job_id: self._shepherd.set_targets(make_step_id(job_id)),
            )  # fmt: skip
            self._shepherd.set_targets(make_step_id(job_id := allocs[0].job_id))
            allocation.await_nodes(allocs, self._controller, self._inbox, self._log, self._log.verbose)
        except RpcError as error:
            self._log.error(error.message)
            raise self._log.make_error(f"Unable to allocate resources: {error}") from error
        wait_status = 1 << 8
        try:
            wait_status = self._run_step(allocs, job_id)
        finally:
            allocation.release(job_id, NO_VAL if self._was_interrupted else wait_status, self._controller, self._log)
            self._shepherd.set_targets()
        return wait_status

    def run_in_existing_job(self, allocs: list[wire.Allocation], job_id: int) -> int:
        """Run the step in an existing allocation and return its wait status, which is 0 with --async."""
        if "async" in self._options:
            self._submit_async_step(allocs[self._components[0].group])
            return 0
        wait_status = self._run_step(allocs, job_id)
        self._shepherd.set_targets()
        return wait_status

    def _submit_async_step(self, alloc: wire.Allocation) -> None:
        """Hand the step to the controller and print its ID."""
        component, job, log = self._components[0], self._jobs[0], self._log
        request = step.build_request(job, alloc, component.options, log)
        request.flags |= int(StepFlag.KILL_ON_BAD_EXIT) if self._policy.kills_on_bad_exit else 0
        async_step.add_launch_params(request, component, job, self._task_environment(component, job, alloc), log)
        request.launch_params.oom_kill_step = {0: 0, 1: 1}.get(job.oom_kill_step, int(self._config.oom_kill_step))
        self._inbox.catch_signals(*allocation.TERMINATING_SIGNALS)
        created = step.create(request, async_step.VERSION, self._controller, self._inbox, log, None)
        if not log.is_quiet:
            print(f"{'' if 'parsable' in self._options else 'Submitted step '}{alloc.job_id}.{created.step_id.step_id}")

    def _run_step(self, allocs: list[wire.Allocation], job_id: int) -> int:
        """Create and launch the step, and return its wait status.

        `allocs` has one allocation per job component, and `job_id` is the ID that the tasks see.
        """
        self._inbox.catch_signals(*allocation.TERMINATING_SIGNALS, *FORWARDED_SIGNALS, signal.SIGWINCH)
        create_requests, programs = [], []
        for component, job in zip(self._components, self._jobs, strict=True):
            alloc = allocs[component.group]
            create_requests.append(step.build_request(job, alloc, component.options, self._log))
            programs.append(
                launch.build_task_argv(component.command, component.options, create_requests[-1].num_tasks, self._log)
            )
            cpus = ",".join(
                f"{n}(x{times})" for n, times in zip(alloc.cpus_per_node, alloc.cpu_count_reps, strict=True)
            )
            self._log.verbose(f"jobid {alloc.job_id}: nodes({alloc.node_cnt}):`{alloc.node_list}', cpu counts: {cpus}")
        nodes = NodeClient(
            self._controller,
            [name for component in self._components for name in expand(allocs[component.group].node_list)],
            self._max_rpcs,
            self._rpc_timeout_s,
        )
        if any(item.flags & StepFlag.EXT_LAUNCHER for item in create_requests) and nodes.version < Version.V23_11:
            raise self._log.make_error("--external-launcher needs nodes with flurmd, or with slurmd 23.11 or newer")
        if any(job.oom_kill_step == 1 for job in self._jobs) and nodes.version < Version.V24_11:
            raise self._log.make_error("--oom-kill-step needs nodes with flurmd, or with slurmd 24.11 or newer")
        requests: list[wire.LaunchTasks] = []
        try:
            layouts = self._create_components(create_requests, programs, nodes.version, requests)
            layout = het_layout.merge_layouts(layouts)
            mpi.check_layout(self._mpi, layout, self._log)
            launchers = self._prepare_launchers(requests, layouts, allocs, job_id)
        except CommandError:  # No node knows about the step, so none would report its completion.
            for item in requests:
                completion = wire.StepComplete(item.step_id, 0, item.nnodes - 1, 256)
                self._controller.request(MessageType.REQUEST_STEP_COMPLETE, completion)
            raise
        if cli_filter := plugins.active_filter():
            cli_filter.post_submit(job_id, requests[0].step_id.step_id)
        if requests[1:]:
            het_layout.set_het_offsets(requests, layout, allocs[0].job_id if allocs[1:] else NO_VAL)
        for part_launcher in launchers:
            part_launcher.run_script("prolog")
        wait_status = self._launch_and_wait(launchers, layouts, nodes.subset(expand(layout.node_list)))
        for part_launcher in launchers:
            part_launcher.run_script("epilog")
        return wait_status

    def _create_components(
        self,
        create_requests: list[wire.StepCreateRequest],
        programs: list[list[str]],
        version: int,
        requests: list[wire.LaunchTasks],
    ) -> list[wire.StepLayout]:
        """Create the step's components in order and return their layouts.

        Each launch request is appended to `requests` as soon as its component exists.
        """
        created: list[wire.StepCreateResponse] = []
        for component, job, program in zip(self._components, self._jobs, programs, strict=True):
            create_request = step.next_component_request(create_requests, created)
            created.append(
                step.create(create_request, version, self._controller, self._inbox, self._log, self._timeout_s)
            )
            component_id = make_step_id(
                create_request.step_id.job_id, created[-1].job_step_id, create_request.step_id.step_het_comp
            )
            requests.append(
                request := launch.build_launch_request(component_id, created[-1], job, component.options, version)
            )
            request.container = launch.container_of(job, component.options)
            request.argv, request.stepmgr = list(program), created[-1].stepmgr
            request.env = [f"SLURM_STEP_RESV_PORTS={ports}"] if (ports := created[-1].resv_ports) else []
            request.cred_version, request.mpi_plugin_id = version, mpi.plugin_id(self._mpi, version)
            if "jobid" in self._options:
                self._shepherd.set_targets(*(item.step_id for item in requests))
        return [item.step_layout for item in created]

    def _prepare_launchers(
        self,
        requests: list[wire.LaunchTasks],
        layouts: list[wire.StepLayout],
        allocs: list[wire.Allocation],
        job_id: int,
    ) -> list[ComponentLauncher]:
        """Run the SPANK pre-launch hook and return a launcher for each created step component.

        This builds the tasks' environment, opens the I/O files and performs --bcast. `job_id` is the ID that the tasks
        see.
        """
        changes: dict[str, str | None] = {}
        for request in requests:
            changes |= plugins.active_hooks().before_launch(request, [arg or "" for arg in request.argv])
        extra_env = dict.fromkeys(("SLURM_JOB_ID", "SLURM_JOBID"), str(job_id))
        if layouts[1:]:
            extra_env |= het_layout.combined_job_env(
                layouts, [allocs[component.group] for component in self._components]
            )
        if allocs[1:] and "jobid" not in self._options:
            extra_env = (
                het_environment.merge_components([allocation.allocation_env(item, self._controller) for item in allocs])
                | extra_env
            )
        launchers, layout = [], het_layout.merge_layouts(layouts)
        for component, job, request, first_task in zip(
            self._components, self._jobs, requests, het_layout.task_offsets(layouts), strict=True
        ):
            # A shell in a new job passes its distribution to all later steps, so export only an explicitly requested
            # one.
            env_layout = msgspec.structs.replace(
                layout, task_dist=(request if "jobid" in component.options else job).task_dist
            )
            environment = self._task_environment(component, job, allocs[component.group]) | extra_env
            environment |= step_variables(
                request.step_id.step_id, env_layout, self._inbox.port, "preserve_env" in component.options
            )
            environment.update(entry.partition("=")[::2] for entry in request.env if entry)
            task_range = TaskRange(range(first_task, first_task + request.ntasks), layout.task_cnt)
            environment = _apply_env_changes(environment, changes)
            launchers.append(
                ComponentLauncher(component, job, request, task_range, environment, self._controller, self._log)
            )
        return launchers

    def _task_environment(
        self, component: StepComponent, job: wire.JobDescription, alloc: wire.Allocation
    ) -> dict[str, str]:
        """Return the variables selected by --export, plus those that describe the job."""
        exported = dict(entry.split("=", 1) for entry in job.environment if entry)
        env = {name: value for name, value in exported.items() if name not in _SBATCH_ENV_VARS}
        env = het_environment.task_env(env, os.environ, component.variables)
        env |= allocation.allocation_env(alloc, self._controller) | launch.binding_env(job)
        env |= {"SLURM_OVERCOMMIT": "1"} if job.overcommit == 1 else {}
        if "jobid" in component.options:
            env |= {
                name: component.variables[name]
                for name in (*_JOB_ENV_VARS, *_SBATCH_ENV_VARS)
                if name in component.variables
            }
        return env | ({"SLURM_JOB_NAME": name} if (name := component.options.get("job_name")) else {})

    def _launch_and_wait(
        self, launchers: list[ComponentLauncher], layouts: list[wire.StepLayout], nodes: NodeClient
    ) -> int:
        """Start the MPI and I/O servers, launch all tasks, and return the step's wait status at its end."""
        _raise_fd_limit(len(nodes.names))
        first = launchers[0].request
        mpi_step_id = (
            first.step_id if first.het_job_id == NO_VAL else make_step_id(first.het_job_id, first.step_id.step_id)
        )
        extra_env = mpi.prepare(self._mpi, mpi_step_id, het_layout.merge_layouts(layouts), nodes, self._config)
        has_window = "pty" in self._options
        window = (
            terminal.WindowSizeServer(self._config, terminal.pty_fd(self._options, self._log)) if has_window else None
        )
        extra_env |= window.variables if window else {}
        tasks, stdin_routes = [], []
        for part_launcher, layout in zip(launchers, layouts, strict=True):
            streams = part_launcher.listen(self._inbox, extra_env)
            tasks.append(ComponentTasks(part_launcher.request.step_id, layout, streams))
            stdin_routes += [(source, streams, set(range(layout.node_cnt))) for source in part_launcher.sources]
        step_monitor = StepMonitor(tasks, self._controller, self._log, self._policy)
        step_monitor.window = window
        with terminal.raw_mode(has_window):
            for part_launcher in launchers:
                background_thread("launches tasks", partial(part_launcher.launch, nodes, self._inbox)).start()
            start_stdin_forwarding(stdin_routes)
            wait_status = step_monitor.wait(self._inbox)
        self._was_interrupted = step_monitor.was_interrupted
        return wait_status


def _parse_ignored_signals(text: str, log: CommandLog) -> list[signal.Signals]:
    """Parse the signal names or numbers of --ignore-signals. Raises CommandError."""
    allowed = (*allocation.TERMINATING_SIGNALS, signal.SIGUSR1, signal.SIGUSR2)
    by_name = {name: item for item in allowed for name in (item.name, item.name.removeprefix("SIG"), str(item.value))}
    try:
        return [by_name[name] for name in text.upper().split(",") if name]
    except KeyError as error:
        raise log.make_error(f"Signal {error.args[0]} cannot be ignored") from None


def _apply_env_changes(environment: dict[str, str], changes: dict[str, str | None]) -> dict[str, str]:
    """Return the environment with `changes` applied, where None removes a variable."""
    return {name: value for name, value in (environment | changes).items() if value is not None}


def _raise_fd_limit(num_nodes: int) -> None:
    """Raise RLIMIT_NOFILE enough for one connection per node."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < num_nodes + 256:
        resource.setrlimit(resource.RLIMIT_NOFILE, (num_nodes + 256 if hard < 0 else min(num_nodes + 256, hard), hard))

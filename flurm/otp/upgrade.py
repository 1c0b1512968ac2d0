"""Atomic hot upgrade of a running system to another release.

1. The new code is compared with the old code and compiled (`flurm.otp.code`).
2. The processes of updated modules are suspended, each within its timeout.
3. The changed statements are executed.
4. `code_change` migrates each process's state, and the process switches to its new class.
5. The processes resume and handle the messages that arrived in the meantime.

Any failure restores the code, states and classes, and resumes the processes. `code_change` must therefore return a new
state and not modify the old one. A rollback works like an upgrade, except that the newer code's `code_change` builds
the older state and receives a `Downgrade` as `old_vsn`.

A dry run performs the upgrade in a fork of this process (`flurm.otp.runtime.dry_run`). It cannot predict whether all
processes will suspend in time.
"""

import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import pykka
import structlog

from flurm.otp import debug
from flurm.otp.code import AppliedChanges, CodeError, Loader, NotReplaceableError, PreparedChanges
from flurm.otp.environment import Environment
from flurm.otp.errors import CallError, CallTimeout, NoProcess, ProcessDown
from flurm.otp.gen_server import Behaviour, GenServer
from flurm.otp.gen_statem import GenStatem
from flurm.otp.isolation.proxy import CodeChanged, IsolatedServer
from flurm.otp.messages import RuntimeEvent
from flurm.otp.release import (
    ADD,
    LOAD,
    REMOVE,
    UPDATE,
    Instruction,
    Release,
    diff_modules,
    read_new_source,
    read_release,
    read_relup,
)
from flurm.otp.runtime.debugging import Downgrade
from flurm.otp.runtime.dry_run import try_in_fork
from flurm.otp.runtime.sender import DOWN, REPLIED
from flurm.otp.supervisor import SupervisorServer

__all__ = ["Down", "Downgrade", "Generation", "RestartRequiredError", "UpgradeError", "Upgrader"]

Down = Downgrade
"""Alias for backward compatibility."""

MAX_GENERATIONS = 2
SUSPEND_TIMEOUT_FACTOR = 2
"""Suspending all processes may take this multiple of the longest per-process timeout."""
RESUME_TIMEOUT_S = 0.1
_RESTART_MARKER = "\0"
"""Marks the message of a RestartRequiredError, because a dry run returns only text."""

_log = structlog.get_logger(__name__)


class UpgradeError(Exception):
    """A hot upgrade failed and changed nothing. The message names the failed step and the cause."""


class RestartRequiredError(UpgradeError):
    """The release cannot be loaded into the running process, but it may work in a new one."""

    @property
    def reason(self) -> str:
        """The change that prevents a hot upgrade, without advice."""
        return str(self).removesuffix(": this change needs a rolling upgrade")


class _StalePlanError(UpgradeError):
    """The upgrade plan is stale: a newly started process imported a module from its old location."""


class Generation(msgspec.Struct, frozen=True):
    """A release that is or was loaded in this process. The originally installed one has no directory."""

    version: str
    directory: Path | None
    since_s: float
    sources: dict[str, tuple[Path, str]] = {}
    """The path and source of each module by name, used to roll back to this generation."""


class _SuspendedProcess(msgspec.Struct):
    """A process that an upgrade suspends, with its saved server instance, state and version.

    `module` is None until the process has confirmed the suspension.
    """

    process: Any
    step: Instruction
    module: Any = None
    state: Any = None
    vsn: Any = None

    def save(self) -> None:
        """Save the suspended process's server instance, state and version."""
        self.module, self.state = self.process.module, self.process.state
        # Save the version separately, because a class with subclasses is patched in place.
        self.vsn = self.module.code_vsn()

    def restore(self) -> None:
        """Restore the saved server instance and state, unless the process has exited."""
        if self.module is not None and not self.process.exited:
            self.process.module, self.process.state = self.module, self.state


class _ReplyRecorder:
    """A substitute for an actor call's reply handle that stores the reply instead of waking a caller."""

    value: Any = None

    def reply(self, value: Any) -> None:
        """Store the process's reply."""
        self.value = value


MigrateState = Callable[[_SuspendedProcess, Any, Any], None]
"""Switches a process to a new class (None keeps the current one) and runs `code_change` with the given version."""


class Upgrader:
    """The coordinator of hot upgrades and rollbacks, which tracks the loaded releases.

    Only one operation runs at a time. A concurrent one is refused immediately.
    """

    reload_count = 0
    """How often a single module was reloaded. With `current`, it identifies the running code."""

    def __init__(
        self,
        system: Any,
        loader: Loader,
        version: str,
        now_s: Callable[[], float] = time.time,
        accept: Callable[[], None] = lambda: None,
    ) -> None:
        """Create an upgrader for a system that is running `version`.

        `accept` is called after the new code is loaded, while the processes are still suspended. If it raises, the
        upgrade is undone.
        """
        self._system, self._loader, self._now_s, self._accept = system, loader, now_s, accept
        self._busy = threading.Lock()
        loader.cache_sources()
        system.loader = loader
        system.observers.append(self._on_runtime_event)
        self.generations = [Generation(version, None, now_s())]
        """Newest first. The first entry is the running release."""

    def _on_runtime_event(self, event: RuntimeEvent) -> None:
        """Cache the source of modules that a new process has imported, before the files can be edited."""
        if event.kind == "started":
            self._loader.cache_sources()

    @property
    def current(self) -> Generation:
        """The running release."""
        return self.generations[0]

    @property
    def loader(self) -> Loader:
        """The code loader, which has the running source of each module."""
        return self._loader

    def dry_run(self, directory: Path) -> tuple[Instruction, ...]:
        """Test an upgrade to the release in `directory` without applying it, and return its instructions.

        Raises UpgradeError if the upgrade would fail.
        """
        steps: tuple[Instruction, ...] = self._run_exclusively(lambda: self._dry_run(directory))
        return steps

    def plan(self, release: Release) -> tuple[Instruction, ...]:
        """Return the instructions from the release's relup.toml, or derive them from the running code."""
        relup = read_relup(release, self.current.version)
        if relup is not None:
            return relup.instructions
        old = {module: self._loader.source(module) or "" for module in self._loader.modules().keys() & release.modules}
        new = {module: read_new_source(release, module, source) for module, source in old.items()}
        new |= dict.fromkeys(release.modules.keys() - old.keys(), "")
        return diff_modules(old, new, self._modules_with_processes())

    def upgrade(self, directory: Path) -> Generation:
        """Upgrade to the release in `directory`. On failure, change nothing and raise UpgradeError."""
        generation: Generation = self._run_exclusively(lambda: self._upgrade(directory))
        return generation

    def rollback(self) -> Generation:
        """Roll back to the previous release. On failure, change nothing and raise UpgradeError."""
        generation: Generation = self._run_exclusively(self._rollback)
        return generation

    def reload(self, module: str) -> str:
        """Reload one module from its file and return a status message.

        On failure, change nothing and raise UpgradeError.
        """
        message: str = self._run_exclusively(lambda: self._reload(module))
        return message

    def _prepare_release(self, directory: Path) -> tuple[Release, tuple[Instruction, ...], dict[str, tuple[Path, str]]]:
        """Return the release in `directory`, its upgrade steps and their sources. Raises UpgradeError."""
        try:
            release = read_release(directory)
            loaded = self._loader.modules()
            _check_modules_remain(release, loaded)
            steps = tuple(
                msgspec.structs.replace(step, do=UPDATE) if step.do == ADD and step.module in loaded else step
                for step in self.plan(release)
            )
            sources = {
                step.module: (path := release.path(step.module), path.read_text())
                for step in steps
                if step.do not in (ADD, REMOVE)  # Added modules are loaded on first import.
            }
        except NotReplaceableError as error:
            raise RestartRequiredError(str(error)) from error
        except (CodeError, OSError, UnicodeDecodeError) as error:
            raise UpgradeError(str(error)) from error
        if release.version == self.current.version:
            raise UpgradeError(f"release {release.version} is already running")
        return release, steps, sources

    def _dry_run(self, directory: Path) -> tuple[Instruction, ...]:
        """Try the upgrade in a forked process and return its instructions. Raises UpgradeError."""
        release, steps, sources = self._prepare_release(directory)
        suspended: dict[Any, _SuspendedProcess] = {}
        for step in steps:
            if step.do in (UPDATE, LOAD):
                running = [process for process in self._processes_using(step.module) if process.status == "running"]
                suspended = {process: _SuspendedProcess(process, step) for process in running} | suspended

        def apply_in_fork() -> None:
            """Apply the upgrade in the forked process, where no actor threads are running."""
            try:
                prepared = self._loader.prepare(sources)
                for process, entry in suspended.items():
                    process.suspended = True
                    entry.save()
                _add_import_paths(release)
                self._load_and_migrate(prepared, list(suspended.values()), downgrade=False, migrate=_change_code_inline)
            except (NotReplaceableError, RestartRequiredError) as error:
                raise UpgradeError(f"{_RESTART_MARKER}{error}") from error

        if (failure := try_in_fork(apply_in_fork)).startswith(_RESTART_MARKER):
            raise RestartRequiredError(failure.removeprefix(_RESTART_MARKER))
        if failure:
            raise UpgradeError(failure)
        return steps

    def _upgrade(self, directory: Path) -> Generation:
        """Hot-load the release in `directory`, keep the old sources for a rollback, and return its record.

        The caller must hold the upgrade lock. Raises UpgradeError, in which case nothing has changed.
        """
        release, steps, sources = self._prepare_release(directory)
        old_sources = self._running_sources(sources)
        try:
            self._apply_steps(steps, sources, downgrade=False, switch_paths=lambda: _add_import_paths(release))
        except _StalePlanError:
            return self._upgrade(directory)
        self.generations[0] = msgspec.structs.replace(self.current, sources=old_sources)
        self.generations.insert(0, Generation(release.version, directory, self._now_s()))
        del self.generations[MAX_GENERATIONS:]
        _log.info("hot code upgrade completed", version=release.version, steps=len(steps))
        return self.current

    def _rollback(self) -> Generation:
        """Hot-load the previous release's sources, migrate the actors back, and return its record.

        The caller must hold the upgrade lock. Raises UpgradeError, also if there is no previous release.
        """
        if len(self.generations) < 2:
            raise UpgradeError(
                f"there is no release before {self.current.version} to roll back to; the upgrade history does not "
                "survive a restart. Install the release that you want, and restart"
            )
        previous = self.generations[1]
        process_modules = self._modules_with_processes()
        _inherit_parent_paths(self._loader.modules())
        sources = {**self._previous_sources_of_new_imports(), **previous.sources}
        steps = tuple(Instruction(UPDATE if module in process_modules else LOAD, module) for module in sources)
        self._apply_steps(steps, sources, downgrade=True, switch_paths=lambda: _remove_import_paths(self.current))
        self.generations = [
            msgspec.structs.replace(previous, since_s=self._now_s(), sources={}),
            *self.generations[2:],
        ]
        _log.info("hot code upgrade rolled back", version=previous.version, steps=len(steps))
        return self.current

    def _reload(self, module: str) -> str:
        """Hot-load one module from its file if the source has changed, and return a status message.

        The caller must hold the upgrade lock. Raises UpgradeError.
        """
        loaded = self._loader.modules().get(module)
        path = getattr(loaded, "__file__", None)
        if path is None:
            raise UpgradeError(f"{module} is not a loaded module of {', '.join(self._loader.packages)}")
        try:
            source = Path(path).read_text()
        except (OSError, UnicodeDecodeError) as error:
            raise UpgradeError(f"{path}: {error}") from error
        if source == self._loader.source(module):
            return f"{module} has not changed: the running code is identical to {path}"
        has_processes = module in self._modules_with_processes()
        self._apply_steps(
            (Instruction(UPDATE if has_processes else LOAD, module),), {module: (Path(path), source)}, downgrade=False
        )
        self.reload_count += 1
        return f"{module} was loaded from {path}"

    def _run_exclusively(self, work: Callable[[], Any]) -> Any:
        """Run `work` in the background under the upgrade lock, and wait for its result.

        The work completes even if the caller stops waiting. Raises UpgradeError if another upgrade is in progress.
        """
        outcome = self._system.new_outcome()

        def run() -> None:
            """Run the work if the upgrade lock is free, and pass its result or exception to the caller."""
            result: tuple[int, Any] = DOWN, UpgradeError("another upgrade is in progress; try again when it is done")
            if self._busy.acquire(blocking=False):
                try:
                    result = REPLIED, work()
                except BaseException as error:
                    result = DOWN, error
                finally:
                    self._busy.release()
            outcome.settle(*result)

        self._system.beside(run, "performs a hot code upgrade")
        kind, value = outcome.wait(float("inf"))
        if kind == DOWN:
            raise value
        return value

    def _running_sources(self, modules: Iterable[str]) -> dict[str, tuple[Path, str]]:
        """Return the path and currently running source of each given module that is loaded."""
        sources, all_loaded = {}, self._loader.modules()
        for module in modules:
            source, loaded = self._loader.source(module), all_loaded.get(module)
            if source is not None and loaded is not None and loaded.__file__:
                sources[module] = (Path(loaded.__file__), source)
        return sources

    def _previous_sources_of_new_imports(self) -> dict[str, tuple[Path, str]]:
        """Return the previous release's sources of modules that were first imported from the current one."""
        sources = {}
        for name, module in self._loader.modules().items():
            package = sys.modules.get(name.rpartition(".")[0])
            if package is None or not _is_in_directory(module.__file__, self.current.directory):
                continue
            basename = name.rpartition(".")[2]
            for directory in package.__path__:
                path = (
                    Path(directory, basename, "__init__.py")
                    if _is_package(module)
                    else Path(directory, f"{basename}.py")
                )
                if not _is_in_directory(directory, self.current.directory) and path.is_file():
                    sources[name] = (path, path.read_text())
                    break
        return sources

    def _modules_with_processes(self) -> set[str]:
        """Return the names of the modules whose code any running process uses."""
        return {module for process in self._system.processes() for module in _modules_used_by(process)}

    def _apply_steps(
        self,
        steps: tuple[Instruction, ...],
        sources: dict[str, tuple[Path, str]],
        *,
        downgrade: bool,
        switch_paths: Callable[[], None] = lambda: None,
    ) -> None:
        """Suspend the affected processes, apply all steps or none, and resume the processes.

        `switch_paths` redirects future imports just before the code changes. Raises UpgradeError.
        """
        suspended: list[_SuspendedProcess] = []
        paths = {module: list(module.__path__) for module in self._loader.modules().values() if _is_package(module)}
        try:
            prepared = self._loader.prepare(sources, rollback=downgrade)
            self._system.code_epoch += 1
            self._suspend_affected(steps, suspended)
            if self._loader.modules().keys() & {step.module for step in steps if step.do == ADD}:
                raise _StalePlanError("a module was imported while the upgrade was being prepared")
            switch_paths()
            self._load_and_migrate(prepared, suspended, downgrade=downgrade, migrate=self._request_code_change)
        except BaseException as error:
            for package, path in paths.items():
                package.__path__ = path
            if isinstance(error, UpgradeError):
                raise
            error_class = RestartRequiredError if isinstance(error, NotReplaceableError) else UpgradeError
            raise error_class(str(error)) from error
        finally:
            self._system.allow_spawns()
            self._resume(suspended)
        self._system.code_epoch += 1
        for process in self._system.processes():
            if isinstance(process.module, IsolatedServer):
                process.put_info(CodeChanged())

    def _load_and_migrate(
        self, prepared: PreparedChanges, suspended: list[_SuspendedProcess], *, downgrade: bool, migrate: MigrateState
    ) -> None:
        """Load the new code and migrate every suspended process. Undo both on any failure."""
        try:
            load = self._loader.apply(prepared)
        except CodeError as error:  # Statements that fail beside the old modules may work in a fresh import.
            raise RestartRequiredError(str(error)) from error
        try:
            for entry in suspended:
                self._migrate_process(entry, load, downgrade, migrate)
            _check_environment(self._system.env)
            self._accept()
        except BaseException:
            load.undo()
            for entry in suspended:
                entry.restore()
            raise

    def _suspend_affected(self, steps: Iterable[Instruction], suspended: list[_SuspendedProcess]) -> None:
        """Suspend the processes of updated modules, add them to `suspended`, and block new spawns."""
        # Include LOAD steps: a module may have gained a process between planning and blocking spawns.
        updates = [step for step in steps if step.do in (UPDATE, LOAD)]
        deadline_s = self._system.monotonic_s() + SUSPEND_TIMEOUT_FACTOR * max(
            (step.timeout_s for step in updates), default=0.0
        )
        while True:
            known = {entry.process for entry in suspended}
            pending = [
                _SuspendedProcess(process, step)
                for step in updates
                for process in self._processes_using(step.module)
                if process not in known
            ]
            if not pending and self._system.spawns_blocked:
                return
            if not pending:
                # Block spawns last, because a supervisor may have to start a child before it can suspend.
                self._system.block_spawns()
                continue
            self._system.allow_spawns()
            if self._system.monotonic_s() > deadline_s:
                raise UpgradeError(
                    f"processes of {pending[0].step.module} start faster than the upgrade can suspend them"
                )
            suspended += pending
            self._suspend(pending)

    def _suspend(self, pending: list[_SuspendedProcess]) -> None:
        """Suspend processes concurrently and save their states. Raises UpgradeError if one times out."""
        started_s = self._system.monotonic_s()
        for entry, request in self._send_sys_requests(pending, "suspend"):
            process, timeout_s = entry.process, entry.step.timeout_s
            try:
                remaining_s = max(started_s + timeout_s - self._system.monotonic_s(), 0)
                self._system.await_sys_reply(request, process.pid, remaining_s)
            except CallTimeout as error:
                name = process.name or process.pid
                raise UpgradeError(
                    f"process {name} could not be suspended for the upgrade within {timeout_s:g} s"
                ) from error
            except ProcessDown:
                continue
            entry.save()

    def _send_sys_requests(
        self, entries: Iterable[_SuspendedProcess], kind: str
    ) -> list[tuple[_SuspendedProcess, Any]]:
        """Send the control request `kind`, such as "suspend", to each live actor without waiting.

        Return `(entry, pending request)` pairs.
        """
        requests = []
        for entry in entries:
            try:
                requests.append((entry, self._system.send_sys_request(entry.process.pid, kind)))
            except NoProcess:
                continue
        return requests

    def _processes_using(self, module: str) -> Iterator[Any]:
        """Yield the processes that run code from a module."""
        for process in self._system.processes():
            if module in _modules_used_by(process):
                yield process

    def _migrate_process(
        self, entry: _SuspendedProcess, load: AppliedChanges, downgrade: bool, migrate: MigrateState
    ) -> None:
        """Migrate one suspended process to the loaded code, if that affects it. Raises UpgradeError."""
        process = entry.process
        # A process that has exited needs no migration, because it restarts with the new code.
        if process.exited or entry.module is None:
            return
        old_class: type[pykka.Actor] = entry.module.code_class()
        new_class = load.swapped.get(old_class)
        if new_class is None and not _modules_used_by(process) & load.changed.keys():
            return
        target_class: Any = new_class or old_class
        vsn = Downgrade(getattr(target_class, "vsn", Behaviour.vsn)) if downgrade else entry.vsn
        name = process.name or process.pid
        try:
            migrate(entry, new_class, vsn)
        except ProcessDown:
            return
        except CallTimeout as error:
            self._system.kill(process.pid)
            raise UpgradeError(
                f"code_change of {name} timed out while converting that actor's state for the hot upgrade; restarting"
                " the process"
            ) from error
        except Exception as error:
            raise UpgradeError(
                f"cannot convert an actor's state for the hot upgrade: code_change of {name} failed: {error}"
            ) from error

    def _request_code_change(self, entry: _SuspendedProcess, new_class: Any, vsn: Any) -> None:
        """Ask a suspended process to run `code_change`, and wait for it to finish."""
        debug.change_code(self._system, entry.process.pid, new_class, vsn, entry.step.extra, entry.step.timeout_s)

    def _resume(self, suspended: Iterable[_SuspendedProcess]) -> None:
        """Resume the suspended processes.

        A process that is still busy handles this request right after the suspend request.
        """
        for entry, request in self._send_sys_requests(suspended, "resume"):
            if entry.module is not None:
                try:
                    self._system.await_sys_reply(request, entry.process.pid, RESUME_TIMEOUT_S)
                except CallError:
                    continue


def _check_modules_remain(release: Release, loaded: dict[str, Any]) -> None:
    """Raise NotReplaceableError if the release lacks a loaded source module of one of its packages.

    Modules are matched by name. A moved module would be imported a second time, with its own classes and variables.
    """
    for name, module in sorted(loaded.items()):
        has_source = (getattr(module, "__file__", None) or "").endswith(".py")
        if not has_source or name.partition(".")[0] not in release.packages:
            continue
        if name not in release.modules or _is_package(module) != (release.path(name).name == "__init__.py"):
            raise NotReplaceableError(
                f"release {release.version} removes, renames or moves the loaded module {name}: "
                "this change needs a rolling upgrade"
            )


def _change_code_inline(entry: _SuspendedProcess, new_class: Any, vsn: Any) -> None:
    """Run a process's `code_change` on the calling thread, for a dry run in which it has no thread."""
    recorder = _ReplyRecorder()
    entry.process.handle_sys_request("change_code", recorder, (new_class, vsn, entry.step.extra))
    if isinstance(recorder.value, Exception):
        raise recorder.value


def _check_environment(env: Any) -> None:
    """Raise UpgradeError if the actors' shared dependencies lack a field that the new code requires."""
    missing = env.missing() if isinstance(env, Environment) else []
    if missing:
        raise RestartRequiredError(
            f"the running {type(env).__name__} lacks {', '.join(missing)}, which can be created only at startup: "
            "this change needs a rolling upgrade"
        )


def _modules_used_by(process: Any) -> set[str]:
    """Return the modules that define a process's class, bases, state and supervisor specification."""
    modules = {cls.__module__ for cls in process.module.code_class().__mro__ if issubclass(cls, pykka.Actor)}
    if isinstance(process.module, SupervisorServer) and isinstance(process.module.spec_source, str):
        modules.add(process.module.spec_source.partition(":")[0])
    state = process.state
    if state is not None:  # There is no state before `init` or after exit.
        modules.update(process.module.runs_code_of(state))
    return modules - {GenServer.__module__, GenStatem.__module__}


def _is_package(module: Any) -> bool:
    return hasattr(module, "__path__")


def _is_in_directory(path: str | None, directory: Path | None) -> bool:
    """Return whether `path` is lexically at or below `directory`; False if either is None."""
    return path is not None and directory is not None and Path(path).is_relative_to(directory)


def _add_import_paths(release: Release) -> None:
    """Put the release first in each loaded package's `__path__`, so that future imports use it."""
    for name in release.modules:
        package = sys.modules.get(name)
        path = release.path(name)
        if package is not None and path.name == "__init__.py" and hasattr(package, "__path__"):
            package.__path__ = [str(path.parent), *(entry for entry in package.__path__ if entry != str(path.parent))]


def _inherit_parent_paths(modules: dict[str, Any]) -> None:
    """Extend each package's `__path__` with the matching directories under its parent's `__path__`.

    A package that was first imported after an upgrade otherwise knows only that release's directory.
    """
    for name, package in sorted(modules.items()):
        if _is_package(package):
            package.__path__ = _with_parent_paths(name, modules)


def _with_parent_paths(name: str, modules: dict[str, Any]) -> list[str]:
    """Return a package's `__path__`, followed by its directories under its parent's."""
    parent, _, basename = name.rpartition(".")
    directories = (Path(entry, basename) for entry in getattr(modules.get(parent), "__path__", ()))
    return [*dict.fromkeys([*modules[name].__path__, *(str(entry) for entry in directories if entry.is_dir())])]


def _remove_import_paths(generation: Generation) -> None:
    """Remove a loaded release's directories from the `__path__` of every loaded package."""
    if generation.directory is None:
        return
    modules = sys.modules.copy()
    for name, module in sorted(modules.items()):
        path = getattr(module, "__path__", None)
        if path is not None and any(Path(entry).is_relative_to(generation.directory) for entry in path):
            # A package that was first imported during the rollback's preparation would be left with no directory.
            path = _with_parent_paths(name, modules)
            module.__path__ = [entry for entry in path if not Path(entry).is_relative_to(generation.directory)]

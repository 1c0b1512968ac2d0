"""A generated package of workers and supervisor specifications, with releases, for the model test.

Modules `w0`, `w1` and `w2` hold one worker class each. A worker's state has a different shape in every version and
records the versions that it has passed through. Modules `t0` and `t1` hold the specifications of the even- and
odd-numbered supervisors.

Version-independent behaviour is in `Actor`, which is never reloaded. Tests control it through the system's environment;
see `make_env`.
"""

import importlib
import shutil
import sys
import tempfile
from collections import defaultdict
from pathlib import Path
from typing import Any

from flurm.otp import Behaviour, GenServer, Ignore, NoReply, Ok, Reply, Stop, StopInit
from flurm.otp.code import Loader
from flurm.otp.release import build_release
from flurm.otp.upgrade import Upgrader
from tests.support.otp.supervision_model import PERIOD_S, ChildSpec, CodeGeneration, module_of

PACKAGE = "grown"
BROKEN_SOURCE = "raise ValueError('this is no code')\n"
WORKER_TEMPLATE = """
import msgspec
from flurm.otp import Downgrade
from tests.support.otp.generated_package import Actor

class State(msgspec.Struct):
    path_{vsn}: tuple

class Worker(Actor):
    vsn = {vsn}

    def begin(self):
        return State(({vsn},))

    def path(self, state):
        return state.path_{vsn}

    def code_change(self, old_vsn, state, extra):
        self.interlude()
        if isinstance(old_vsn, Downgrade):
            return State((*self.path(state), old_vsn.vsn))
        return State((*getattr(state, f"path_{{old_vsn}}"), {vsn}))
"""


def make_env() -> dict[str, Any]:
    """Return a system environment that controls the generated workers, by worker name.

    `fails` is the number of inits that will fail, `slow` the duration of an init, `ignores` the workers whose init
    returns `Ignore`, and `interludes` a callback to run during `code_change`. Workers append their names to `inits` and
    `ends`.
    """
    return {"fails": {}, "slow": {}, "ignores": set(), "interludes": {}, "inits": [], "ends": []}


class Actor(GenServer):
    """The base class of generated workers, controlled by the system's environment."""

    def init(self, args: dict[str, Any]) -> Any:
        env, name = self.system.env, self.name
        env["inits"].append(name)
        if name in env["slow"]:
            self.system.sleep(env["slow"][name])
        if env["fails"].get(name, 0) > 0:
            env["fails"][name] -= 1
            return StopInit("failed", silent=True)
        return Ignore() if name in env["ignores"] else Ok(self.begin())

    def interlude(self) -> None:
        """Run and remove the callback registered for this worker's next `code_change`, if any."""
        self.system.env["interludes"].pop(self.name, lambda: None)()

    def handle_call(self, request: Any, sender: Any, state: Any) -> Any:
        return Reply(self.path(state), state)

    def handle_cast(self, message: Any, state: Any) -> Any:
        if isinstance(message, float):
            self.system.sleep(message)
            return NoReply(state)
        return Stop(message, state)

    def terminate(self, reason: Any, state: Any) -> None:
        self.system.env["ends"].append(self.name)


def start_reference(spec: ChildSpec) -> str:
    """Return the `module:name` string that identifies a child's code."""
    return f"{PACKAGE}.{module_of(spec)}:{'Worker' if spec.code is not None else spec.name.upper()}"


def generate_sources(code: CodeGeneration) -> dict[str, str]:
    """Return the source text of each module, by module name."""
    sources = {f"w{number}": WORKER_TEMPLATE.format(vsn=vsn) for number, vsn in enumerate(code.versions)}
    lines = defaultdict(
        list, t0=["from flurm.otp import Child, Supervisor"], t1=["from flurm.otp import Child, Supervisor"]
    )
    for name, flags in code.flags.items():
        children = "".join(
            f"Child({child.name!r}, {start_reference(child)!r}, restart={child.restart!r}, "
            f"significant={child.significant}), "
            for child in flags.children
        )
        arguments = f"{flags.strategy!r}, {flags.intensity}, {PERIOD_S}, ({children}), {flags.auto_shutdown!r}"
        lines[module_of(ChildSpec(name))].append(f"{name.upper()} = Supervisor({arguments})")
    return {**sources, **{module: "\n".join(text) + "\n" for module, text in lines.items()}}


class GeneratedPackage:
    """A generated package that is importable from a temporary directory, and its releases."""

    def __init__(self, code: CodeGeneration) -> None:
        self._directory = Path(tempfile.mkdtemp(prefix="flurm-model-"))
        installed = self._write("installed", generate_sources(code))
        sys.path.insert(0, str(installed))
        importlib.invalidate_caches()

    def upgrader(self, system: Any) -> Upgrader:
        """Return an upgrader for a system that runs this package."""
        loader = Loader((PACKAGE,), lambda cls: issubclass(cls, Behaviour))
        return Upgrader(system, loader, "0", system.now_s)

    def release(self, version: str, code: CodeGeneration, broken: str | None = None) -> Path:
        """Write a release and return its directory. The module named by `broken` raises on import."""
        sources = generate_sources(code)
        if broken is not None:
            sources[broken] += BROKEN_SOURCE
        directory = self._write(version, sources)
        build_release(directory, PACKAGE, version, (PACKAGE,))
        return directory

    def close(self) -> None:
        """Delete the package and remove it from `sys.path` and `sys.modules`."""
        sys.path.remove(str(self._directory / "installed"))
        shutil.rmtree(self._directory)
        for name in [name for name in sys.modules if name.partition(".")[0] == PACKAGE]:
            del sys.modules[name]

    def _write(self, version: str, sources: dict[str, str]) -> Path:
        package = self._directory / version / PACKAGE
        package.mkdir(parents=True)
        for name, source in {"__init__": "", **sources}.items():
            (package / f"{name}.py").write_text(source)
        return package.parent

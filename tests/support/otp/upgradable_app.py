"""A small generated application whose source the hot upgrade tests change."""

import importlib
import itertools
import sys
import textwrap
from pathlib import Path

from flurm.otp import Behaviour, Child, Supervisor, System
from flurm.otp.code import Loader
from flurm.otp.release import build_release
from flurm.otp.upgrade import Upgrader

COUNTER = '''
"""Counts."""
import msgspec
from flurm.otp import GenServer, NoReply, Ok, Reply

class State(msgspec.Struct):
    count: int = 0

class Counter(GenServer):
    vsn = 1

    def init(self, args):
        return Ok(State())

    def handle_call(self, request, sender, state):
        if request == "count":
            return Reply(state.count, state)
        if callable(request):
            request()
        state.count += 1
        return Reply(state.count, state)
'''
HELPER = "def greet(): return 'hello'\n"
_package_ids = itertools.count()


class UpgradableApp:
    """A temporary package with a counter actor, a system that runs two counters, and an upgrader."""

    def __init__(self, directory: Path, counter: str = COUNTER, swapped: type = Behaviour) -> None:
        self.directory, self.name = directory, f"upgraded_{next(_package_ids)}"
        self.installed = directory / "installed"
        self.write(self.installed, counter=counter, helper=HELPER)
        sys.path.insert(0, str(self.installed))
        self.counter = importlib.import_module(f"{self.name}.counter")
        self.helper = importlib.import_module(f"{self.name}.helper")
        self.system = System()
        children = tuple(Child(child_id, f"{self.name}.counter:Counter") for child_id in ("a", "b"))
        self.system.start(Supervisor(children=children), name="sup")
        self.accept = lambda: None
        loader = Loader((self.name,), lambda cls: issubclass(cls, swapped))
        self.upgrader = Upgrader(self.system, loader, "1", accept=lambda: self.accept())

    def write(self, directory: Path, **modules: str) -> None:
        """Write the package with the given module sources under `directory`."""
        package = directory / self.name
        package.mkdir(parents=True, exist_ok=True)
        (package / "__init__.py").write_text("")
        for name, source in modules.items():
            (package / f"{name}.py").write_text(textwrap.dedent(source))

    def release(self, version: str, **modules: str) -> Path:
        """Write a release that adds or overrides `modules`, and return its directory."""
        release_dir = self.directory / version
        self.write(release_dir, **{"counter": COUNTER, "helper": HELPER, **modules})
        build_release(release_dir, "test", version, (self.name,))
        return release_dir

    def call(self, name: str, request: object = "add") -> object:
        return self.system.call(name, request)

    def close(self) -> None:
        self.system.stop()
        sys.path.remove(str(self.installed))
        for module_name in [module_name for module_name in sys.modules if module_name.partition(".")[0] == self.name]:
            del sys.modules[module_name]

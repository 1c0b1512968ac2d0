"""A laptop and a node in one process: the real submission, controller's handler and task setup, with the real uv."""

import os
import shlex
import shutil
import subprocess
import sys
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest
from uv import find_uv_bin

from flurm.bridge.nodes.run_options import run_options_of
from flurm.cli.job_commands import parse_job_args, split_variables
from flurm.client.batch_submit import build_submission
from flurm.client.errors import CommandError
from flurm.client.sbatch.request import Script
from flurm.client.sync import upload
from flurm.client.sync.scan import Snapshot, scan
from flurm.config import Config
from flurm.node.venvs.activation import activate
from protocol.gateway import Account
from protocol.job_variables import parse_environment
from tests.support.code_snapshots import LIMITS, write_tree
from tests.support.data_sets import DataWorld
from tests.support.uv_projects.indexes import create_server, write_indexes


class Job:
    """A job whose directory is on the node."""

    def __init__(self, code, variables):
        self.code, self.variables, self.directory = code, variables, Path(code["directory"])

    def start(self, run=0):
        """Return the variables of a task."""
        return activate({"node": "n1", "run": {"number": run, "code": self.code}}, self.variables)

    def run(self, command):
        """Run a task that must succeed, and return its output."""
        arguments = ["bash", "-ec", command]
        return subprocess.check_output(arguments, env=self.start(), cwd=self.code["work_dir"], text=True).strip()


class Lab:
    """`top` is the project on the laptop, whose default index is a mirror of the node's."""

    def __init__(self, root, index, monkeypatch):
        self.root, self.index, self.top, self._monkeypatch = root, index, root / "laptop/project", monkeypatch
        self.world, self.notices, self.snapshot = DataWorld(), [], None
        (programs := root / "bin").mkdir()
        (programs / "uv").symlink_to(find_uv_bin())
        self.node_variables = self._create_home("node", "public", f"/usr/bin:/bin:{sys.base_prefix}/bin:{programs}")
        for name in [name for name in os.environ if name.startswith(("UV_", "XDG_", "VIRTUAL_ENV", "CONDA_"))]:
            monkeypatch.delenv(name)
        for name, value in self._create_home("laptop", "mirror", self.node_variables["PATH"]).items():
            monkeypatch.setenv(name, value)
        monkeypatch.setattr(upload, "_upload", self._take_snapshot)

    def _create_home(self, name, index, path):
        settings = f'python-downloads = "never"\nindex = [{{ url = "{self.index}/{index}", default = true }}]'
        return {"HOME": str(write_tree(self.root / name, {".config/uv/uv.toml": settings})), "PATH": path}

    def _take_snapshot(self, root, *_):
        self.snapshot = Snapshot(scan(root, LIMITS))
        return self.snapshot

    def write(self, files):
        write_tree(self.top, {name: text.replace("INDEX", self.index) for name, text in files.items()})

    def shell(self, command, directory="."):
        """Run a command on the laptop."""
        return subprocess.check_output(["bash", "-ec", command], cwd=self.top / directory, text=True)

    def lock(self, files, directory="."):
        self.write(files)
        self.shell("uv lock -q", directory)

    def describe(self, options="", directory=".", lines="", *, is_remote=True, config=None, has_slurm_conf=False):
        """Return the description that `flurm submit` would send. Raises CommandError."""
        self._monkeypatch.chdir(self.top / directory)
        login = SimpleNamespace(account=Account("lab", "alice", 1001, 1001, "/home/alice", has_slurm_conf))
        session = SimpleNamespace(login=login) if is_remote else None
        controller = SimpleNamespace(
            session=session, is_remote_login=is_remote, config=config or Config(), gateway=lambda: None
        )
        given, _ = split_variables(parse_job_args(shlex.split(options))[0])
        script = Script(f"#!/bin/sh\n{lines}\ntrue\n", "job", [])
        return build_submission(script, given, "", controller, len, self.notices.append)

    def refusal(self, *arguments, **options):
        with pytest.raises(CommandError) as error:
            self.describe(*arguments, **options)
        return str(error.value)

    def submit(self, options="", directory=".", lines=""):
        """Submit a job from the laptop, and give it its directory on the node."""
        description = self.describe(options, directory, lines)
        job_id = self.world.sbatch(lines, spank_job_env=description.spank_job_env)
        self.world.schedule()
        job = self.world.job(job_id)
        code = run_options_of(job, self.world.cluster, self.world.now_s)["code"] | {"work_dir": job.script.work_dir}
        self.world.end(job_id)
        self.world.finish_epilogs(job_id)
        code |= {name: f"{self.root}/node{code[name]}" for name in ("directory", "work_dir")}
        self._unpack(Path(code["directory"]))
        named = split_variables(parse_job_args(shlex.split(options))[0])[1]
        return Job(code, self.node_variables | parse_environment(description.environment) | named)

    def _unpack(self, directory):
        tree = self.snapshot.tree
        for name in (".", *sorted(tree.directories)):
            (directory / name).mkdir(parents=True)
        for name in tree.sizes:
            shutil.copy2(tree.root / name, directory / name)


@pytest.fixture(scope="module")
def indexes(tmp_path_factory):
    """The directory of the indexes, and their address."""
    with create_server(root := write_indexes(tmp_path_factory.mktemp("indexes"))) as server:
        (thread := threading.Thread(target=server.serve_forever, args=(0.02,))).start()
        yield SimpleNamespace(root=root, address=f"http://127.0.0.1:{server.server_port}")
        server.shutdown()
        thread.join()


@pytest.fixture
def lab(tmp_path, indexes, monkeypatch):
    return Lab(tmp_path, indexes.address, monkeypatch)

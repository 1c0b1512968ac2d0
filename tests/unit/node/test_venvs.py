"""A node builds jobs' Python environments with the real uv, from wheels on disk."""

import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from flurm.core.commands import RegisterNode
from flurm.core.nodes.health.failures import VENV_BUILD_FAILED
from flurm.core.records.jobs import CodeSnapshot
from flurm.core.records.nodes import NodeFacts
from flurm.node.job_directory import remove_tree
from flurm.node.venvs.activation import VenvError, activate
from flurm.node.venvs.recipe import load_recipe
from flurm.node.venvs.store import Store
from protocol.venvs import BUILD_FAILED
from tests.support.code_snapshots import write_tree
from tests.support.core.quarantine import QuarantineWorld
from tests.support.venvs import UV_BUILD, WHEELS, needs_wheels, pyproject, write_locked_project, write_wheel
from tests.thorough import thorough_only

BUILDING = "building the Python environment"
SHOW = "python -c 'import dep, model; print(dep.VERSION, model.NAME)'"


class Node:
    """A user's job directories, into which a project is copied."""

    def __init__(self, home):
        self.home, self.wheels, self.project = home, home / "wheels", home / "project"
        for version in ("1", "2"):
            write_wheel(self.wheels, "dep", version)
        self.environment = {"HOME": str(home), "PATH": "/usr/bin:/bin", "UV_OFFLINE": "1"}

    def lock(self, dependency="dep==1", extra=UV_BUILD, **files):
        text = pyproject(self.wheels, dependency, extra=extra)
        write_locked_project(self.project, {"pyproject.toml": text, "src/model/__init__.py": "NAME = 'a'", **files})

    def directory(self, job):
        return self.home / f"jobs/job-{job}-abcdef"

    def start(self, job, venv="uv.lock", run=0, work_dir="."):
        """Return the variables of a job's task."""
        if not (directory := self.directory(job)).exists():
            shutil.copytree(self.project, directory)
        code = {"digest": "", "directory": str(directory), "venv": venv, "work_dir": str(directory / work_dir)}
        return activate({"node": "n1", "run": {"number": run, "code": code}}, self.environment)

    def run(self, job, command, **options):
        environment = self.start(job, **options)
        return subprocess.check_output(command, shell=True, env=environment, cwd=self.directory(job), text=True).strip()

    def shared_layers(self):
        return [path for path in Store(self.directory(0)).root.glob("?" * 24) if path.is_dir()]


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path)


def test_jobs_share_dependencies_but_import_their_own_code(node, capfd):
    node.lock()
    node.start(1)
    write_tree(node.project, {"src/model/__init__.py": "NAME = 'b'"})
    assert (node.run(2, SHOW), node.run(1, SHOW)) == ("1 b", "1 a")
    assert len(list(node.shared_layers()[0].glob("template-*"))) == 1  # The second job did not run the backend.
    assert capfd.readouterr().err.count(BUILDING) == 1


def test_later_array_task_runs_no_program(node, monkeypatch):
    node.lock()
    node.start("1_1")
    with monkeypatch.context() as patch:
        patch.delattr(subprocess, "run")
        node.start("1_2")
    assert node.run("1_2", "python -c 'import dep, model; print(model.__file__)'").startswith(
        str(node.directory("1_2"))
    )


@thorough_only
@needs_wheels
def test_build_that_writes_into_the_project_runs_for_every_job(node):
    for wheel in WHEELS.glob("setuptools-*"):
        shutil.copy(wheel, node.wheels)
    setup = "import setuptools; open('src/model/built.py', 'w'); setuptools.setup()"
    node.lock(extra='[build-system]\nrequires = ["setuptools"]\n', **{"setup.py": setup})
    for job in (1, 2):
        assert node.run(job, "python -c 'import model.built as m; print(m.__file__)'").startswith(
            str(node.directory(job))
        )


@thorough_only
def test_command_of_a_dependency_imports_the_jobs_package(node):
    node.lock()
    assert node.run(1, "dep '__import__(\"model\").__file__'") == str(node.directory(1) / "src/model/__init__.py")


@thorough_only
def test_tasks_that_start_together_install_once(node, capfd):
    node.lock(extra="")
    shutil.copytree(node.project, node.directory(1))
    with ThreadPoolExecutor(6) as pool:
        versions = list(pool.map(lambda job: node.run(job, "dep VERSION"), (1, 1, 1, 2, 3, 4)))
    assert (versions, capfd.readouterr().err.count(BUILDING)) == (["1"] * 6, 1)


@thorough_only
def test_only_a_link_is_written_to_the_jobs_directory(node):
    node.lock()
    node.run(1, "uv run python -B -c 'import dep'")
    (node.directory(1) / ".venv").unlink()
    assert subprocess.run(["diff", "-r", node.project, node.directory(1)], check=False).returncode == 0


@thorough_only
def test_only_another_lock_needs_another_layer(node):
    node.lock()
    node.start(1)
    node.lock(extra=f"{UV_BUILD}[tool.ruff]\nline-length = 99\n")
    node.start(2)
    assert len(node.shared_layers()) == 1
    node.lock("dep==2")
    assert (node.run(3, SHOW), node.run(1, SHOW)) == ("2 a", "1 a")


@thorough_only
def test_what_a_job_installs_does_not_reach_other_jobs(node):
    node.lock()
    assert node.run(1, "uv pip install -q dep==2; dep VERSION") == "2"
    assert node.run(2, "dep VERSION") == "1"


def test_stale_lock_that_no_client_has_checked_fails_even_if_its_layer_exists(node, capfd):
    node.lock(extra="")
    node.start(1)
    write_tree(node.project, {"pyproject.toml": pyproject(node.wheels, "dep==2")})
    with pytest.raises(VenvError, match=r"cannot build the Python environment of uv\.lock on n1"):
        node.start(2)
    assert "needs to be updated" in capfd.readouterr().err
    assert (node.directory(2) / "uv.lock").read_bytes() == (node.project / "uv.lock").read_bytes()


@thorough_only
def test_failed_build_starts_again(node, capfd):
    node.lock()
    away = node.wheels.rename(node.home / "away")
    with pytest.raises(VenvError):
        node.start(1)
    assert str(node.wheels) in capfd.readouterr().err
    away.rename(node.wheels)
    assert node.run(1, SHOW) == "1 a"


@thorough_only
def test_next_run_replaces_a_layer_that_a_power_failure_has_damaged(node):
    node.lock()
    node.start(1)
    (Store(node.directory(1)).own / "pyvenv.cfg").write_text("")
    assert node.run(1, SHOW, run=1) == "1 a"


@thorough_only
def test_member_of_a_workspace_gets_its_own_dependencies(node):
    member = pyproject(node.wheels, "dep==1", extra=UV_BUILD).replace('"model"', '"part"')
    files = {"part/pyproject.toml": member, "part/src/part/__init__.py": ""}
    write_locked_project(
        node.project,
        files | {"pyproject.toml": pyproject(node.wheels, extra='[tool.uv.workspace]\nmembers = ["part"]')},
    )
    assert node.run(1, "dep '__import__(\"part\").__name__'", work_dir="part") == "part"
    assert node.run(2, "command -v dep || echo none") == "none"


@thorough_only
def test_requirements_may_include_files_and_the_project(node):
    files = {"pyproject.toml": pyproject(node.wheels, extra=UV_BUILD), "src/model/__init__.py": "NAME = 'a'"}
    write_tree(node.project, files | {"needs/gpu.txt": "-r base.txt\n-e .", "needs/base.txt": "dep==1"})
    node.start(1, "needs/gpu.txt")
    write_tree(node.project, {"src/model/__init__.py": "NAME = 'b'"})
    assert (node.run(2, SHOW, venv="needs/gpu.txt"), len(node.shared_layers())) == ("1 b", 1)
    assert not list(node.shared_layers()[0].rglob("model*"))
    write_tree(node.project, {"needs/base.txt": "dep==2"})
    assert node.run(3, SHOW, venv="needs/gpu.txt") == "2 b"


def test_arguments_that_a_controller_of_0_5_0_appends_are_not_part_of_the_file_name(node):
    directory = str(write_tree(node.project, {"uv.lock": ""}))
    code = {"directory": directory, "work_dir": directory, "venv": "uv.lock --no-dev", "venv_arguments": ["--no-dev"]}
    assert load_recipe(code).file == node.project / "uv.lock"


def test_layer_is_removed_with_the_last_directory_that_used_it(node):
    node.lock()
    node.start(1), node.start(2)
    remove_tree({"path": str(node.directory(1))}, -1)
    assert node.run(2, SHOW) == "1 a"
    shutil.rmtree(node.directory(2))  # By hand, before `flurm clean` gets to it.
    remove_tree({"path": str(node.directory(2))}, -1)
    assert [path.suffix for path in Store(node.directory(2)).root.iterdir()] == [".lock"]


def test_store_that_is_not_the_users_own_is_refused(node):
    node.lock()
    node.directory(1).parent.mkdir()
    Store(node.directory(1)).root.symlink_to(node.wheels)
    with pytest.raises(VenvError, match="not a directory of the job's user"):
        node.start(1)


def test_job_without_an_environment_keeps_its_variables():
    assert activate({"run": {"code": {"digest": "", "directory": "/"}}}, dict(os.environ)) == dict(os.environ)


@pytest.mark.parametrize(("venv", "status", "failures"), [("uv.lock", 121, 0), ("uv.lock", 1, 1), (None, 121, 1)])
def test_failed_build_does_not_count_against_the_node(venv, status, failures):
    assert VENV_BUILD_FAILED == BUILD_FAILED
    world = QuarantineWorld(nodes=1, cpus=2)
    facts = NodeFacts(cpus=2, real_memory_mib=1000, is_flurm=True, supervises_runs=True, unpacks_code=True)
    world.do(RegisterNode(now_s=world.now_s, name="n1", facts=facts))
    world.end(world.start(code=CodeSnapshot("0" * 64, venv=venv)), status << 8)
    assert len(world.cluster.node_failures) == failures


WHEEL = "wheels/dep-1-py3-none-any.whl"


@pytest.mark.parametrize(
    ("files", "variables", "changed"),
    [
        ({"needs.txt": "--find-links wheels  # built here\ndep"}, {}, WHEEL),
        ({"needs.txt": "-r sub/more.txt", "sub/more.txt": "-f ./wheels"}, {}, f"sub/{WHEEL}"),
        ({"needs.txt": "-f links.html", "links.html": f'<a href="{WHEEL}#sha256=0">'}, {}, WHEEL),
        ({"needs.txt": "-i ./simple", "simple/dep/index.html": f'<a href="../../{WHEEL}">'}, {}, WHEEL),
        ({"needs.txt": "-f ../../wheels"}, {}, f"../../{WHEEL}"),
        ({"needs.txt": "dep-1+cu12-py3-none-any.whl"}, {}, "dep-1+cu12-py3-none-any.whl"),
        ({"needs.txt": "dep", "uv.toml": '[pip]\nfind-links = ["wheels"]'}, {}, WHEEL),
        ({"needs.txt": "dep", "pyproject.toml": '[[tool.uv.index]]\nurl = "wheels"\nformat = "flat"'}, {}, WHEEL),
        ({"needs.txt": "dep"}, {"UV_FIND_LINKS": "https://example.org/a,wheels"}, WHEEL),
        ({"needs.txt": "dep"}, {"UV_CONSTRAINT": "limits.txt"}, "limits.txt"),
        ({"uv.lock": 'source = { registry = "wheels" }'}, {}, WHEEL),
    ],
)
def test_key_follows_each_local_file_that_uv_reads_and_not_the_code(node, files, variables, changed):
    def key(job, edits):
        directory = node.directory(job)
        write_tree(directory, files | edits)
        code = {"directory": str(directory), "venv": next(iter(files)), "work_dir": str(directory)}
        return load_recipe(code).key(variables)

    first = key(1, {changed: "old"})
    unchanged = {} if changed.startswith("..") else {changed: "old"}
    assert key(2, unchanged | {"train.py": "edited"}) == first != key(3, {changed: "rebuilt"})

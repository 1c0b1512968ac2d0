"""Tests of FLURM installed with pip in its own environment and used from an empty directory.

They need a package index.
"""

import os
import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

from flurm import nesting
from tests.support.client.launchers import Launchers, needs_launcher
from tests.support.faults.daemons import RELEASE_TIMEOUT_S, Daemons
from tests.support.faults.hot_upgrade_helpers import UPGRADE_EDITS, copy_source, explain_missing_job
from tests.support.ports import free_ports
from tests.support.upgrade.releases import CURRENT_SOURCE, FIRST_RELEASE, add_missing_system_calls
from tests.thorough import thorough_only

pytestmark = thorough_only

START_CLUSTER = "flurm start > /dev/null; trap 'flurm stop > /dev/null' EXIT"
HELLO_SCRIPT = f"""
{START_CLUSTER}
flurm run echo Hello FLURM
python -c 'import flurm; print(flurm.map(lambda word: word.upper(), ["hello"]))'
"""


def check_output(*args, **options):
    """Run a command, assert that it succeeds and return its stdout."""
    result = subprocess.run([str(arg) for arg in args], capture_output=True, text=True, check=False, **options)
    assert result.returncode == 0, f"{result.stdout[-3000:]}\n{result.stderr[-3000:]}"
    return result.stdout


class VirtualEnv:
    """A virtual environment for a user who has nothing else installed."""

    def __init__(self, directory):
        self.directory, self.installed_source = directory, None
        check_output(sys.executable, "-m", "venv", directory / "venv")
        (self.packages,) = directory.glob("venv/lib/*/site-packages")

    def pip(self, *args):
        check_output(self.directory / "venv/bin/pip", *args)

    def install(self, source):
        """Install FLURM from `source`, replacing any installation from another source."""
        if self.installed_source != source:
            if self.installed_source:
                self.pip("uninstall", "-y", "flurm")
            self.pip("install", "--no-compile", source)
            self.installed_source = source

    def run_script(self, script, work_dir, **variables):
        """Run a shell script and return its stdout. A cluster that it starts keeps its files next to `work_dir`."""
        work_dir.mkdir(exist_ok=True)
        config = work_dir.with_name("flurm.toml")
        ports = zip(("slurmctld", "slurmd", "raft", "http"), free_ports(4), strict=True)
        if not config.exists():
            lines = [
                "[flurm]",
                'slurmctld_host = "127.0.0.1"',
                'state_dir = "s"',
                *(f"{a}_port = {b}" for a, b in ports),
            ]
            config.write_text("\n".join(lines))
        base_env = {"PATH": f"{self.directory}/venv/bin:{os.defpath}", "HOME": str(work_dir), "FLURM_CONF": str(config)}
        return check_output("sh", "-ec", script, cwd=work_dir, env=base_env | {"FLURM_WARM": "0"} | variables)


@pytest.fixture(scope="module")
def distributions(tmp_path_factory):
    """Build the sdist, and the wheel from it, and return the pip sources by kind."""
    directory = tmp_path_factory.mktemp("dist")
    check_output(CURRENT_SOURCE / ".ci/build-dist", sys.executable, directory)
    return {
        "wheel": next(directory.glob("*.whl")),
        "sdist": next(directory.glob("*.tar.gz")),
        "git": export_repository(directory, "HEAD"),
    }


def export_repository(directory, commit):
    """Create a git repository with the files of `commit` and return its pip URL.

    A copy is needed because git 2.39 forks endlessly when pip makes a partial clone of a shallow checkout.
    """
    copy = directory / "repository"
    check_output("git", "init", "-q", copy)
    check_output("sh", "-ec", 'git archive "$1" | tar -x -C "$0"', copy, commit, cwd=CURRENT_SOURCE)
    if commit == FIRST_RELEASE:
        add_missing_system_calls(copy)
    check_output("git", "add", "-A", cwd=copy)
    check_output("git", "-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "-qm", "Copy", cwd=copy)
    return f"git+{copy.as_uri()}"


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    return VirtualEnv(tmp_path_factory.mktemp("user"))


@pytest.fixture
def installed(environment, distributions):
    environment.install(distributions["wheel"])
    return environment


@pytest.fixture
def git_checkout():
    """Skip the test unless the source tree is a git checkout."""
    if not (CURRENT_SOURCE / ".git").exists():
        pytest.skip("needs a git checkout")


def test_sdist_contains_all_tracked_files(distributions, git_checkout):
    with tarfile.open(distributions["sdist"]) as sdist:
        packaged = {name.partition("/")[2] for name in sdist.getnames()}
    assert {
        name
        for name in check_output("git", "-C", CURRENT_SOURCE, "ls-files").splitlines()
        if (CURRENT_SOURCE / name).exists()
    } - packaged == set()


def test_wheel_nests_all_package_files_under_flurm(distributions, git_checkout):
    names = set(zipfile.ZipFile(distributions["wheel"]).namelist())
    assert [name for name in names if not name.startswith(("flurm/", "flurm-", "_flurm_"))] == ["pytest_flurm.py"]
    tracked = check_output("git", "-C", CURRENT_SOURCE, "ls-files", *nesting.packages(False)).splitlines()
    assert {
        nesting.convert_module_name(name, True).replace("flurm.", "flurm/", 1) for name in tracked if name[0] != "f"
    } <= names
    assert {name for name in tracked if name[0] == "f"} | {"flurm/py.typed"} <= names


@pytest.mark.parametrize("source", ["sdist", "git", "wheel"])
def test_hello_job_runs_from_empty_directory(environment, distributions, source, tmp_path, request):
    if source == "git":
        request.getfixturevalue("git_checkout")
    environment.install(distributions[source])
    assert environment.run_script(HELLO_SCRIPT, tmp_path / "empty") == "Hello FLURM\n['HELLO']\n"


def test_wheel_includes_native_core_and_controller_uses_it(distributions, installed, tmp_path):
    names = zipfile.ZipFile(distributions["wheel"]).namelist()
    assert len([name for name in names if "/_core." in name and name.endswith(".so")]) == 1
    assert "manylinux" in distributions["wheel"].name
    assert os.access(installed.packages / "flurm/node/_starter", os.X_OK)
    assert os.access(installed.packages / "flurm/client/_launcher", os.X_OK)
    assert (installed.packages / "flurm/slurm/spank/libspank.so").exists()
    assert "\nnative core in use\n" in installed.run_script(f"{START_CLUSTER}; flurm status", tmp_path / "work")


@needs_launcher
def test_commands_of_a_wheel_use_a_warm_process(installed, tmp_path):
    script = f"""{START_CLUSTER}; flurm install-links --clients bin >/dev/null
        bin/sbatch -Q -H -J held --wrap true; bin/squeue -h -o %j; flurm queue -h -o %j"""
    with Launchers(tmp_path) as launchers:
        assert installed.run_script(script, tmp_path / "work", HOME=str(tmp_path), FLURM_WARM="60") == "held\nheld\n"
        assert len(launchers.workers()) == 2  # The names ignore Python's variables, and `flurm` does not.


def test_build_without_compiler_falls_back_to_python(environment, tmp_path):
    check_output(
        sys.executable,
        "-m",
        "build",
        "--wheel",
        "--outdir",
        tmp_path,
        CURRENT_SOURCE,
        env=os.environ | {"CC": "no-such-cc"},
    )
    environment.install(next(tmp_path.glob("*-py3-none-any.whl")))
    output = environment.run_script(f"{HELLO_SCRIPT}\nflurm status", tmp_path / "work")
    assert output.startswith("Hello FLURM\n") and "\nnative core not built" in output


def test_release_build_fails_without_compiler(tmp_path):
    args = [sys.executable, "-m", "build", "--wheel", "--outdir", tmp_path, CURRENT_SOURCE]
    env = os.environ | {"CC": "no-such-cc", "FLURM_REQUIRE_NATIVE": "1"}
    result = subprocess.run(args, env=env, capture_output=True, text=True, check=False)
    assert result.returncode != 0 and "cannot build FLURM's native code" in result.stdout + result.stderr


def test_installation_adds_nothing_to_the_start_of_python(installed, tmp_path):
    loaded = installed.run_script("python -c 'import sys; print(*sys.modules)'", tmp_path / "work").split()
    assert [name for name in loaded if "flurm" in name] == []


def test_flurm_coexists_with_third_party_packages_of_same_names(installed, tmp_path):
    work_dir, actors = tmp_path / "work", installed.packages / "actors"
    for path in (
        work_dir / "protocol.py",
        work_dir / "supervisors/flurm_sup.py",
        actors / "__init__.py",
        actors / "tracer.py",
    ):
        path.parent.mkdir(exist_ok=True)
        path.write_text("def whose(_): return 'theirs'\n")
    program = """
import importlib, pkgutil, flurm, flurm.protocol.codec
import protocol, actors.tracer, supervisors.flurm_sup
for each in pkgutil.walk_packages(flurm.__path__, "flurm.", lambda name: None):
    try:
        if ".migrations" not in each.name and not each.name.endswith(".libspank"):
            importlib.import_module(each.name)
    except ModuleNotFoundError as error:
        assert error.name in ("textual", "greenlet", "pytest", "opentelemetry", "authlib", "requests", "urllib3"), error
print([flurm.map(it.whose, [1])[0] for it in (protocol, actors.tracer, supervisors.flurm_sup)])
"""
    try:
        output = installed.run_script(
            f'{HELLO_SCRIPT}\npython -c "$SOURCE"', work_dir, SOURCE=program, PYTHONPATH=str(work_dir)
        )
    finally:
        shutil.rmtree(actors)
    assert output == "Hello FLURM\n['HELLO']\n['theirs', 'theirs', 'theirs']\n"


def test_installed_controller_upgrades_to_checkout_and_rolls_back(installed, tmp_path):
    copy_source(tmp_path / "next", UPGRADE_EDITS)
    script = f"""
        {START_CLUSTER}
        flurm release make --version 9 {tmp_path}/next > /dev/null
        flurm upgrade {tmp_path}/next > /dev/null
        flurm eval 'scheduler.debug_job(77)'; flurm run echo upgraded
        flurm upgrade --rollback > /dev/null
        flurm eval 'scheduler.debug_job(77)'; flurm run echo back
        flurm reload actors.tracer
        flurm eval 'log.set_module_level("actors.jobs", "debug")'
    """
    output = installed.run_script(script, tmp_path / "work")
    expected = ["No job has the number 77", "upgraded", "There is no job 77", "back", "tracer has not changed"]
    assert [fragment in line for fragment, line in zip(expected, output.splitlines(), strict=False)] == [True] * 5, (
        output
    )
    assert "\nflurm.actors.jobs " in output


@pytest.mark.skipif(
    sys.executable != sys.executable, reason="the wheel was built for another Python than the checkout's"
)
def test_checkout_controller_upgrades_to_wheel(distributions, tmp_path):
    check_output(
        sys.executable,
        "-m",
        "pip",
        "install",
        "--no-deps",
        "--no-compile",
        "--target",
        tmp_path,
        distributions["wheel"],
    )
    explain = Path(tmp_path, "flurm/sched/diagnostics/explain.py")
    explain.write_text(explain.read_text().replace("There is no job", "Nobody has"))
    with Daemons() as cluster:
        assert cluster.run("release", "make", "--version", "9", str(tmp_path)).returncode == 0
        steps = cluster.evaluate(f"releases.plan({str(tmp_path)!r})", RELEASE_TIMEOUT_S)
        assert [step["module"] for step in steps if step["do"] != "add"] == ["flurm.sched.diagnostics.explain"]
        cluster.evaluate(f"releases.upgrade({str(tmp_path)!r})", RELEASE_TIMEOUT_S)
        assert explain_missing_job(cluster).startswith("Nobody has")


@pytest.mark.skipif(sys.executable != sys.executable, reason="the first release does not run on every build of Python")
def test_install_fully_replaces_first_release_and_keeps_jobs(environment, distributions, git_checkout, tmp_path):
    environment.install(export_repository(tmp_path, FIRST_RELEASE))
    environment.run_script(f"{START_CLUSTER}; flurm sbatch --hold -J kept --wrap true", tmp_path / "work")
    environment.install(distributions["wheel"])
    assert [name for name in nesting.SIBLING_PACKAGES if (environment.packages / name).exists()] == []
    assert environment.run_script(f"{START_CLUSTER}; flurm squeue -h -o %j", tmp_path / "work") == "kept\n"

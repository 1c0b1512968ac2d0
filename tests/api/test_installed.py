"""FLURM as pip installs it into an environment of its own, used from an empty folder. Needs a package index."""

import os
import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

from flurm import nesting
from tests.faults import test_upgrade
from tests.faults.daemons import RELEASE_S, Daemons
from tests.ports import free_ports
from tests.thorough import thorough_only
from tests.upgrade.released import FIRST, TODAY

pytestmark = thorough_only

STARTED = "flurm start > /dev/null; trap 'flurm stop > /dev/null' EXIT"
MAIN_JOB = f"""
{STARTED}
flurm run echo Hello FLURM
python -c 'import flurm; print(flurm.map(lambda word: word.upper(), ["hello"]))'
"""
DOCUMENTED = """
from protocol.codec import decode_body, encode_body
from protocol.messages.job_info import JobIdRequest
import actors.net.peers.wire as wire, supervisors.flurm_sup
import flurm.protocol.messages, flurm.actors.net.peers.wire, flurm.actors.tracer, flurm.otp.specs
assert JobIdRequest is flurm.protocol.messages.JobIdRequest and wire is flurm.actors.net.peers.wire
assert flurm.otp.specs.resolve("actors.tracer:Tracer") is flurm.actors.tracer.Tracer
assert wire.__spec__.name == "flurm.actors.net.peers.wire" and supervisors.flurm_sup.SPEC
"""


def done(*words, **how):
    ran = subprocess.run([str(each) for each in words], capture_output=True, text=True, check=False, **how)
    assert ran.returncode == 0, f"{ran.stdout[-3000:]}\n{ran.stderr[-3000:]}"
    return ran.stdout


class Environment:
    """A virtual one, and a user who has nothing else."""

    def __init__(self, place):
        self.place, self.has = place, None
        done(sys.executable, "-m", "venv", "--without-pip", place / "venv")
        (self.packages,) = place.glob("venv/lib/*/site-packages")

    def pip(self, *words):
        done(sys.executable, "-m", "pip", "--python", self.place / "venv/bin/python", *words)

    def install(self, what):
        if self.has != what:
            if self.has:
                self.pip("uninstall", "-y", "flurm")
            self.pip("install", "--no-compile", what)
            self.has = what

    def runs(self, script, folder, **variables):
        """What a shell script prints. A cluster that it starts lies beside the folder."""
        folder.mkdir(exist_ok=True)
        config = folder.with_name("flurm.toml")
        ports = zip(("slurmctld", "slurmd", "raft", "http"), free_ports(4), strict=True)
        if not config.exists():
            lines = [
                "[flurm]",
                'slurmctld_host = "127.0.0.1"',
                'state_dir = "s"',
                *(f"{a}_port = {b}" for a, b in ports),
            ]
            config.write_text("\n".join(lines))
        own = {"PATH": f"{self.place}/venv/bin:{os.defpath}", "HOME": str(folder), "FLURM_CONF": str(config)}
        return done("sh", "-ec", script, cwd=folder, env=own | variables)


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    """The wheel is built of the sdist."""
    place = tmp_path_factory.mktemp("dist")
    done(sys.executable, "-m", "build", "--outdir", place, TODAY)
    return {"wheel": next(place.glob("*.whl")), "sdist": next(place.glob("*.tar.gz")), "git": repository(place, "HEAD")}


def repository(place, commit):
    """One with a commit's files. Asked by pip for a part of a shallow checkout, git 2.39 forks without end."""
    copy = place / "repository"
    done("git", "init", "-q", copy)
    done("sh", "-ec", 'git archive "$1" | tar -x -C "$0"', copy, commit, cwd=TODAY)
    done("git", "add", "-A", cwd=copy)
    done("git", "-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "-qm", "Copy", cwd=copy)
    return f"git+{copy.as_uri()}"


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    return Environment(tmp_path_factory.mktemp("user"))


@pytest.fixture
def installed(environment, built):
    environment.install(built["wheel"])
    return environment


@pytest.fixture
def history():
    if not (TODAY / ".git").exists():
        pytest.skip("this is no git checkout")


def test_the_sdist_has_all_that_git_has(built, history):
    with tarfile.open(built["sdist"]) as sdist:
        has = {name.partition("/")[2] for name in sdist.getnames()}
    assert {
        name for name in done("git", "-C", TODAY, "ls-files").splitlines() if (TODAY / name).exists()
    } - has == set()


def test_the_wheel_has_every_file_of_the_packages_under_flurms_name(built, history):
    names = set(zipfile.ZipFile(built["wheel"]).namelist())
    assert [name for name in names if not name.startswith(("flurm/", "flurm-", "_flurm_"))] == ["pytest_flurm.py"]
    ours = done("git", "-C", TODAY, "ls-files", *nesting.packages(False)).splitlines()
    assert {nesting.name_in(name, True).replace("flurm.", "flurm/", 1) for name in ours if name[0] != "f"} <= names
    assert {name for name in ours if name[0] == "f"} | {"flurm/py.typed"} <= names


@pytest.mark.parametrize("source", ["sdist", "git", "wheel"])
def test_the_main_job_runs_from_an_empty_folder(environment, built, source, tmp_path, request):
    if source == "git":
        request.getfixturevalue("history")
    environment.install(built[source])
    assert environment.runs(MAIN_JOB, tmp_path / "empty") == "Hello FLURM\n['HELLO']\n"


def test_the_wheel_has_a_native_core_of_its_own_and_the_controller_uses_it(built, installed, tmp_path):
    names = zipfile.ZipFile(built["wheel"]).namelist()
    assert len([name for name in names if "/_core." in name and name.endswith(".so")]) == 1
    assert "none-any" not in built["wheel"].name
    assert os.access(installed.packages / "flurm/node/_starter", os.X_OK)
    assert (installed.packages / "flurm/node/spank/libspank.so").exists()
    assert "\nnative core in use\n" in installed.runs(f"{STARTED}; flurm status", tmp_path / "work")


def test_without_a_compiler_all_runs_in_python_and_status_says_so(environment, tmp_path):
    done(sys.executable, "-m", "build", "--wheel", "--outdir", tmp_path, TODAY, env=os.environ | {"CC": "no-such-cc"})
    environment.install(next(tmp_path.glob("*-py3-none-any.whl")))
    printed = environment.runs(f"{MAIN_JOB}\nflurm status", tmp_path / "work")
    assert printed.startswith("Hello FLURM\n") and "\nnative core not built" in printed


def test_documented_imports_give_the_very_same_modules_and_cost_others_nothing(installed, tmp_path):
    installed.runs('python -c "$SOURCE"', tmp_path / "work", SOURCE=DOCUMENTED)
    loaded = installed.runs("python -c 'import sys; print(*sys.modules)'", tmp_path / "work").split()
    assert [name for name in loaded if "flurm" in name] == ["_flurm_aliases"]


def test_packages_of_others_with_the_same_names_and_flurm_work_side_by_side(installed, tmp_path):
    folder, actors = tmp_path / "work", installed.packages / "actors"
    for path in (
        folder / "protocol.py",
        folder / "supervisors/flurm_sup.py",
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
        assert error.name in ("textual", "greenlet", "pytest", "opentelemetry"), error
print([flurm.map(it.whose, [1])[0] for it in (protocol, actors.tracer, supervisors.flurm_sup)])
"""
    try:
        printed = installed.runs(f'{MAIN_JOB}\npython -c "$SOURCE"', folder, SOURCE=program, PYTHONPATH=str(folder))
    finally:
        shutil.rmtree(actors)
    assert printed == "Hello FLURM\n['HELLO']\n['theirs', 'theirs', 'theirs']\n"


def test_an_installed_controller_goes_to_a_checkout_and_back_and_takes_short_names(installed, tmp_path):
    test_upgrade.copied(tmp_path / "next", test_upgrade.CHANGES)
    script = f"""
        {STARTED}
        flurm release make --version 9 {tmp_path}/next > /dev/null
        flurm upgrade {tmp_path}/next > /dev/null
        flurm eval 'scheduler.debug_job(77)'; flurm run echo upgraded
        flurm upgrade --rollback > /dev/null
        flurm eval 'scheduler.debug_job(77)'; flurm run echo back
        flurm reload actors.tracer
        flurm eval 'log.set_module_level("actors.net", "debug")'
    """
    printed = installed.runs(script, tmp_path / "work")
    expected = ["No job has the number 77", "upgraded", "There is no job 77", "back", "tracer has not changed"]
    assert [word in line for word, line in zip(expected, printed.splitlines(), strict=False)] == [True] * 5, printed
    assert "\nflurm.actors.net " in printed


def test_a_controller_of_a_checkout_goes_to_a_wheel(built, tmp_path):
    done(sys.executable, "-m", "pip", "install", "--no-deps", "--no-compile", "--target", tmp_path, built["wheel"])
    explain = Path(tmp_path, "flurm/sched/explain.py")
    explain.write_text(explain.read_text().replace("There is no job", "Nobody has"))
    with Daemons() as cluster:
        assert cluster.run("release", "make", "--version", "9", str(tmp_path)).returncode == 0
        steps = cluster.evaluate(f"releases.plan({str(tmp_path)!r})", RELEASE_S)
        assert [step["module"] for step in steps if step["do"] != "add"] == ["flurm.sched.explain"]
        cluster.evaluate(f"releases.upgrade({str(tmp_path)!r})", RELEASE_S)
        assert test_upgrade.explained(cluster).startswith("Nobody has")


def test_the_first_release_is_replaced_whole_and_its_jobs_are_kept(environment, built, history, tmp_path):
    environment.install(repository(tmp_path, FIRST))
    environment.runs(f"{STARTED}; flurm sbatch --hold -J kept --wrap true", tmp_path / "work")
    environment.install(built["wheel"])
    assert [name for name in nesting.BESIDE if (environment.packages / name).exists()] == []
    assert environment.runs(f"{STARTED}; flurm squeue -h -o %j", tmp_path / "work") == "kept\n"

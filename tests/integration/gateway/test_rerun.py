"""Environments, provenance and `flurm rerun` from a laptop, on a joined cluster whose hosts share no files."""

import json
import re

import pytest

from tests.support.hosts import laptop_lab, sessions
from tests.support.hosts.laptop import needs_firewall
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.hosts.project import Project
from tests.support.hosts.separate_homes import SeparateHomes
from tests.support.venvs import WHEELS, needs_wheels, pyproject
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, needs_wheels, sessions.needs_ssh, pytest.mark.timeout(600)]
COMMIT = "git init -qb main; git add .; git -c user.name=a -c user.email=a@b commit -qm first"
IMPORT = "python -c 'import editables; print(\"imported\")'"
BACKENDS = {
    "setuptools": 'requires = ["setuptools", "setuptools-scm"]\nbuild-backend = "setuptools.build_meta"\n'
    "[tool.setuptools_scm]",
    "hatch": 'requires = ["hatchling", "hatch-vcs"]\nbuild-backend = "hatchling.build"\n'
    '[tool.hatch.version]\nsource = "vcs"',
}

laptop, project = laptop_lab.laptop, laptop_lab.project


@pytest.fixture(scope="module")
def lab():
    with Network(openssh := sessions.find_openssh(), has_slurm=False) as network:
        lab = SeparateHomes(network, controllers=1)
        lab.controllers[0].check("flurm remote enable; flurm config set min_job_age=3")
        for node in lab.nodes:
            sessions.install_programs(node, openssh)
        yield lab


def lock(project, *dependencies, **options):
    project.write("pyproject.toml", pyproject(WHEELS, *dependencies, **options))
    project.check("uv lock -q")


def finish(project, arguments):
    job = project.submit(arguments)
    project.run(f"flurm wait {job}")
    return job


def rerun(project, arguments):
    """Return the output of a job that is run again."""
    return project.check(f"flurm logs --follow $(flurm rerun --parsable {arguments})")


def await_purge(lab, job):
    wait_until(lambda: lab.controllers[0].run(f"flurm scontrol show job {job}").exit, TIMEOUT_S)


@pytest.fixture
def forget(lab):
    """Return a function that makes the controllers drop a job's record and all snapshots."""

    def drop(job):
        await_purge(lab, job)
        lab.controllers[0].check("find /var/lib/flurm -path '*/code/*.db*' -delete -print | grep -q .")

    lab.controllers[0].check("flurm config set job_retention=0")
    yield drop
    lab.controllers[0].check("flurm config set job_retention=7d")


def test_steps_on_all_nodes_get_the_environment(project):
    lock(project, "editables")
    project.write("check.py", "import editables, sys; print('prefix', sys.prefix)")
    output = project.check("flurm run -N2 srun --ntasks-per-node=1 --export=NONE python check.py")
    assert sorted(re.findall(r"building the Python environment of uv.lock on (\w+)", output)) == ["node1", "node2"]
    assert len(re.findall(r"prefix /mnt/alice/flurm-jobs/\.venvs-\d+/job-", output)) == 2
    assert project.check(f"flurm run {IMPORT}") == "imported\n"
    assert project.check("flurm run --no-venv 'echo ${VIRTUAL_ENV-none}'") == "none\n"


def test_requirements_imply_a_snapshot_on_a_host(lab):
    project = Project(lab.controllers[0], "requirements", "bob")
    project.write("needs.txt", "editables")
    settings = f"UV_OFFLINE=1 UV_FIND_LINKS={WHEELS}"
    assert project.check(f"{settings} flurm run --requirements needs.txt {IMPORT}").endswith("\nimported\n")


def test_sessions_get_the_environment(project):
    lock(project, "editables", "mpmath")
    result = project.run("flurm dev")
    assert "+ mpmath" in result.stderr, result
    job = project.submit("sleep 999")
    wait_until(lambda: project.run(f"flurm ssh {job} true").exit == 0, TIMEOUT_S)
    for name in ("dev", job):
        assert project.check(f"flurm ssh {name} python <<< 'import mpmath; print(1)'") == "1\n"
    project.check(f"flurm cancel {job}; flurm cancel --name dev")


def test_stale_lock_is_refused_with_the_message_of_uv(project):
    lock(project, "editables")
    project.write("pyproject.toml", pyproject(WHEELS, "pathspec"))
    for command in ("flurm submit true", "flurm dev"):
        assert (result := project.run(command)).exit == 1 and "needs to be updated" in result.stderr
        assert "run `uv lock`" in result.stderr


def test_failed_build_ends_the_job_with_the_message_of_uv(project):
    lock(project, "editables")
    job = finish(project, "--env UV_PYTHON=/missing true")
    assert "/missing" in (why := project.check(f"flurm why {job}")) and "exited with code 121" in why
    assert (result := project.run("flurm dev --env UV_PYTHON=/missing")).exit == 1 and "/missing" in result.stderr


@pytest.mark.parametrize("backend", BACKENDS)
def test_package_gets_its_version_from_git(project, backend):
    project.write("src/model/__init__.py", "")
    project.check(f"{COMMIT}; git tag v1.2")
    lock(project, version='dynamic = ["version"]', extra=f"[build-system]\n{BACKENDS[backend]}")
    project.write("train.py", "import importlib.metadata as m, model; print(m.version('model'))")
    assert re.search(r"(?m)^1\.3\.dev0\+g\w{9}$", project.check("flurm run python train.py"))


def test_clean_removes_an_environment_with_its_last_job(lab, project):
    lock(project, "trove-classifiers")
    jobs = [finish(project, "-w node1 true") for _ in range(2)]
    for job, count in zip(jobs, ("1", "0"), strict=True):
        await_purge(lab, job)
        project.check(f"flurm clean {job}")
        assert lab.nodes[0].check("find flurm-jobs -name trove_classifiers | wc -l", "alice").strip() == count


def test_only_the_owner_sees_where_a_job_came_from(lab, project):
    commit = project.check(f"{COMMIT}; git rev-parse HEAD").strip()
    job = project.submit("--hold printenv FLURM_GIT_COMMIT")
    command = "flurm submit --hold printenv FLURM_GIT_COMMIT"
    lines = f"   SubmitLine={command}\n   GitCommit={commit} GitBranch=main GitModified=No\n"
    assert lines in project.check(f"flurm show {job}")
    others = lab.controllers[0].check(f"flurm show {job}; flurm history --user alice --json", "bob")
    assert commit not in others and "FLURM_GIT_COMMIT" not in others
    assert project.check(f"flurm scontrol release {job}; flurm logs --follow {job}") == f"{commit}\n"
    await_purge(lab, job)
    assert lines in project.check(f"flurm show {job}")
    entry = json.loads(project.check("flurm history --json"))[-1]
    assert (entry["command"], entry["git"]) == (command, {"commit": commit, "branch": "main", "is_modified": False})


def test_job_without_a_snapshot_has_a_commit_and_runs_again_after_its_purge(lab):
    project = Project(lab.nodes[0], "in_place")
    commit = project.check(f"{COMMIT}; git rev-parse HEAD")
    await_purge(lab, job := finish(project, "-w node1 printenv FLURM_GIT_COMMIT"))
    assert rerun(project, job) == commit
    assert "belongs to another user" in lab.nodes[0].run(f"flurm rerun {job}", "bob").stderr


def test_rerun_has_the_old_code_and_the_new_options(project):
    job = finish(project, "--env A=1 --env B=2 -c1 -J first 'python3 train.py; echo $A $B $SLURM_JOB_NAME'")
    project.write("train.py", "print('version 2')")
    assert rerun(project, job) == "version 1\n1 2 first\n"
    assert rerun(project, f"--env B=3 {job} -J second -c2") == "version 1\n1 3 second\n"
    assert rerun(project, f"{job} --sync .") == "version 2\n1 2 first\n"


def test_rerun_needs_only_the_directory(project, forget):
    lock(project, "editables")
    project.check("mkdir data; head -c 5M /dev/urandom > 'data/[big]'; echo start > log")
    project.write("train.py", "import editables, os; print(os.getenv('A'), os.getenv('SLURM_ARRAY_TASK_ID'))")
    job = finish(project, "--array 1-3 --env A=1 -w node1 'python train.py; cksum data/* log; echo more >> log'")
    first = project.check(f"flurm logs {job}_2").splitlines()[-3:]
    project.check("rm -r *")
    forget(job)
    assert rerun(project, f"{job}_2").splitlines() == first
    assert re.fullmatch(rf"Submitted job \d+ to rerun {job}\n", project.check(f"flurm rerun {job}"))


def test_rerun_says_what_is_gone(lab, project, forget):
    changed, deleted = finish(project, "'echo broken > train.py'"), finish(project, "true")
    project.write("train.py", "print('version 2')")
    forget(deleted)
    project.check(f"flurm clean {deleted}")
    for job, text in (
        (changed, "train.py has been changed or deleted in its directory"),
        (deleted, "its directory has been deleted"),
        (999999, "does not exist, or both its record and its directory are gone"),
        (project.submit("--hold true"), "has not ended yet"),
    ):
        assert (result := project.run(f"flurm rerun {job}")).exit == 1 and text in result.stderr, result
    for user in ("bob", "root"):
        assert "only its owner can use its directory" in lab.controllers[0].run(f"flurm rerun {changed}", user).stderr
    project.write("train.py", "print('version 1')")
    project.check(f"flurm rerun {changed}")

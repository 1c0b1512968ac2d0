"""A job with a snapshot imports the snapshot, whatever leads its Python back to the live project."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from flurm.client.sync.roots import record_roots
from flurm.node.snapshot_paths import redirect
from protocol.job_variables import parse_environment
from protocol.messages import JobDescription
from tests.support.code_snapshots import write_tree

PYTHONS = sorted({os.path.realpath(path) for path in (sys.executable, "/usr/bin/python3") if Path(path).exists()})
FINDER = """
import importlib.util, sys
class Finder:
    @classmethod
    def find_spec(cls, name, path=None, target=None):
        if name == "model":
            return importlib.util.spec_from_file_location(name, {init!r})
sys.meta_path.append(Finder)
"""
"""The finder that setuptools installs for an editable project that has no `src` directory."""


def files(version):
    return {
        "train.py": f"import model.layers; print('{version}', model.VERSION, model.layers.VERSION)",
        "src/model/__init__.py": f"VERSION = '{version}'",
        "src/model/layers.py": f"VERSION = '{version}'",
        "bin/tool": f"#!/bin/sh\necho {version}",
    }


class Job:
    """A job's directory, and the project that has been edited since. An environment lies inside the project."""

    def __init__(self, tmp_path, python):
        self.project = write_tree(tmp_path / "project", files("live"))
        self.directory = write_tree(tmp_path / "job-1-abcdef", files("sent"))
        for root in (self.project, self.directory):
            (root / "bin/tool").chmod(0o755)
        subprocess.run([python, "-m", "venv", "--without-pip", self.project / "env"], check=True)
        (self.site_packages,) = self.project.glob("env/lib/*/site-packages")

    def run(self, line, **variables):
        job = JobDescription(environment=[f"{name}={value}" for name, value in variables.items()])
        record_roots(job, self.project)
        given = {"PATH": "/usr/bin:/bin", "FLURM_JOB_DIR": str(self.directory)} | parse_environment(job.environment)
        environment = redirect({"run": {"code": {"directory": str(self.directory)}}}, given)
        script = f". {self.project}/env/bin/activate; {line}"
        result = subprocess.run(["sh", "-c", script], env=environment, cwd=self.directory, capture_output=True)
        return (result.stdout + result.stderr).decode().strip()


@pytest.fixture(params=PYTHONS)
def job(request, tmp_path):
    return Job(tmp_path, request.param)


def test_pythonpath_leads_to_the_snapshot(job):
    assert job.run("python train.py", PYTHONPATH=f"/absent:{job.project}/src/") == "sent sent sent"


def test_pythonpath_through_a_link_leads_to_the_snapshot_on_a_node_without_the_project(job, tmp_path):
    (tmp_path / "alias").symlink_to(job.project)
    record_roots(description := JobDescription(environment=[f"PYTHONPATH={tmp_path}/alias/src"]), job.project)
    shutil.rmtree(job.project)
    plan = {"run": {"code": {"directory": str(job.directory)}}}
    assert redirect(plan, parse_environment(description.environment))["PYTHONPATH"] == f"{job.directory}/src"


def test_editable_install_by_path_leads_to_the_snapshot(job):
    (job.site_packages / "__editable__.model.pth").write_text(f"{job.project}/src\n")
    assert job.run("python train.py") == "sent sent sent"


def test_editable_install_by_finder_leads_to_the_snapshot(job):
    (job.site_packages / "finder.py").write_text(FINDER.format(init=f"{job.project}/src/model/__init__.py"))
    (job.site_packages / "__editable__.model.pth").write_text("import finder\n")
    assert job.run("python train.py") == "sent sent sent"


def test_path_that_the_program_adds_leads_to_the_snapshot(job):
    assert (
        job.run(f"python -c \"import sys; sys.path.insert(0, '{job.project}/src'); import train\"") == "sent sent sent"
    )


def test_script_that_is_named_by_its_absolute_path_is_that_of_the_snapshot(job):
    assert job.run(f"python -u {job.project}/train.py {job.project}/train.py", PYTHONPATH="src") == "sent sent sent"


def test_module_that_was_written_after_the_submission_is_not_imported(job):
    write_tree(job.project, {"src/later.py": ""})
    assert "No module named 'later'" in job.run("python -c 'import later'", PYTHONPATH=f"{job.project}/src")


def test_program_that_changes_to_the_project_gets_all_of_it(job):
    (job.site_packages / "__editable__.model.pth").write_text(f"{job.project}/src\n")
    assert job.run(f"cd {job.project}; python train.py") == "live live live"


def test_programs_of_the_snapshot_come_first_on_path(job):
    assert job.run("tool", PATH=f"{job.project}/bin:/usr/bin:/bin") == "sent"


def test_environment_in_the_project_stays_in_use_even_if_the_snapshot_has_it(job):
    shutil.copytree(job.project / "env", job.directory / "env", symlinks=True)
    (job.site_packages / "installed.py").write_text("print('installed')")
    assert job.run("python -c 'import installed'") == "installed"


def test_sitecustomize_of_the_user_still_runs(job, tmp_path):
    own = write_tree(tmp_path / "own", {"sitecustomize.py": "print('customized')"})
    assert job.run("python -c 'import sitecustomize; print(sitecustomize.__file__)'", PYTHONPATH=own).split() == [
        "customized",
        f"{own}/sitecustomize.py",
    ]


def test_job_that_is_submitted_from_a_snapshot_knows_the_project_too(tmp_path, monkeypatch):
    monkeypatch.setenv("FLURM_JOB_DIR", str(tmp_path))
    monkeypatch.setenv("FLURM_SYNC_ROOTS", "/home/alice/project")
    record_roots(job := JobDescription(), tmp_path)
    assert job.environment == [f"FLURM_SYNC_ROOTS={tmp_path}\n/home/alice/project"]

"""A submission finds the uv project and checks it with the real uv, or is refused with the remedy."""

import shutil

import pytest

from flurm.api.options import to_sbatch_options
from flurm.config import Config
from protocol.code_snapshots import requested_snapshot
from protocol.job_options import requested_options
from protocol.venvs import MAX_RESOLUTION_CHARS, RESOLUTION_PREFIX, requested_venv
from tests.support.code_snapshots import needs_git, write_tree
from tests.support.uv_projects import jobs
from tests.support.uv_projects.indexes import commit_to_remote
from tests.support.uv_projects.layouts import BUILDS, LAYOUTS, project
from tests.support.venvs import write_wheel
from tests.thorough import thorough_only

pytestmark = needs_git
indexes, lab = jobs.indexes, jobs.lab
SIMPLE = {"pyproject.toml": project("dep"), "runs/a.py": ""}
WITH_BUILDS = {"pyproject.toml": project(more=BUILDS)}


def placement(lab, *arguments, **options):
    """Return the top of a job's snapshot, its working directory, and the file of its environment."""
    entries = lab.describe(*arguments, **options).spank_job_env
    return str(lab.snapshot.tree.root.relative_to(lab.root)), requested_snapshot(entries)[1], requested_venv(entries)


@thorough_only
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("", ("laptop/project", "runs", "uv.lock")),
        ("--sync", ("laptop/project", "runs", "uv.lock")),
        ("--sync=../..", ("laptop", "project/runs", "project/uv.lock")),
        ("--no-venv", ("laptop/project/runs", "", "")),
        ("--container-image ubuntu", ("laptop/project/runs", "", None)),
    ],
)
def test_snapshot_starts_at_the_lock_if_the_job_gets_its_environment(lab, options, expected):
    lab.lock(SIMPLE)
    assert placement(lab, options, "runs") == expected


def test_sync_without_the_lock_is_refused_unless_the_job_has_its_own_packages(lab, monkeypatch):
    lab.lock(SIMPLE)
    assert "use --sync=.. to get the project's packages, or use --no-venv" in lab.refusal("--sync=.", "runs")
    monkeypatch.setenv("VIRTUAL_ENV", "/opt/env")
    assert placement(lab, "--sync=.", "runs", is_remote=False) == ("laptop/project/runs", "", None)


def test_home_directory_is_never_sent_for_its_lock(lab, monkeypatch):
    lab.lock(SIMPLE)
    monkeypatch.setenv("HOME", str(lab.top))
    assert "is outside the snapshot" in lab.refusal("", "runs")
    assert lab.snapshot is None


@pytest.mark.parametrize("variable", ["VIRTUAL_ENV", "CONDA_PREFIX"])
def test_dependencies_need_a_lock_unless_an_environment_is_active_in_the_cluster(lab, monkeypatch, variable):
    lab.write(SIMPLE)
    assert "run `uv lock` to get the project's packages, or use --no-venv" in lab.refusal("--sync", is_remote=False)
    monkeypatch.setenv(variable, "/opt/env")
    assert "has no uv.lock" in lab.refusal()
    assert placement(lab, "--sync", is_remote=False)[2] is None


@pytest.mark.parametrize(
    "text", ["[tool.ruff]", project(), "not [ TOML", project("dep", more="[tool.uv]\nmanaged=false")]
)
def test_project_without_dependencies_for_uv_needs_no_lock(lab, text):
    lab.write({"pyproject.toml": text})
    assert placement(lab)[2] is None


def test_stale_lock_is_refused_unless_uv_run_would_take_it(lab, monkeypatch):
    lab.lock(SIMPLE)
    lab.write({"pyproject.toml": project("dep<2")})
    before = (lab.top / "uv.lock").read_bytes()
    assert "run `uv lock`" in (text := lab.refusal()) and "needs to be updated" in text
    monkeypatch.setenv("UV_FROZEN", "1")
    assert placement(lab)[2] == "uv.lock"
    assert (lab.top / "uv.lock").read_bytes() == before


def test_project_that_the_nodes_uv_refuses_is_refused(lab):
    lab.lock(SIMPLE)
    lab.write({"uv.toml": 'required-version = "<0.1"'})
    (lab.root / "bin/uv").unlink()
    write_tree(lab.root / "bin", {"uv": "#!/bin/sh"}).joinpath("uv").chmod(0o755)  # The user's own accepts it.
    assert "the nodes' uv cannot install" in lab.refusal()


def test_refusal_names_the_sync_that_includes_a_path_dependency(lab):
    lab.lock(LAYOUTS["sibling_dependency"].files, "app")
    assert lab.refusal("", "app").endswith("use --sync=..")
    assert placement(lab, "--sync=..", "app") == ("laptop/project", "app", "app/uv.lock")


@pytest.mark.parametrize(
    ("ignored", "directory", "line"), [("vendor", ".", "!/vendor"), ("runs", "runs/first", "!/runs")]
)
def test_refusal_names_the_line_that_brings_back_an_ignored_directory(lab, ignored, directory, line):
    lab.lock(LAYOUTS["path_dependency"].files | {".gitignore": ignored, "runs/first/a.py": ""})
    assert f"add the line {line} to" in lab.refusal("", directory)
    lab.write({".flurmignore": line})
    assert placement(lab, "", directory)[2] == "uv.lock"


def test_snapshot_has_no_environment(lab):
    lab.lock(SIMPLE | {".venv/pyvenv.cfg": "", "notes/.venv": "a name"})
    (lab.top / "runs/.venv").symlink_to(lab.root)
    lab.describe("--no-venv")
    tree = lab.snapshot.tree
    assert [name for name in (*tree.directories, *tree.sizes, *tree.outside_links) if ".venv" in name] == [
        "notes/.venv"
    ]


@thorough_only
@pytest.mark.parametrize(
    ("options", "text"),
    [
        ("--extra gpus", "Extra `gpus` is not defined"),
        ("--group nope", "Group `nope` is not defined"),
        ("--extra cpu --extra gpu", "incompatible"),
        ("--extra=-x", "invalid value"),
        ("--extra gpu --no-venv", "cannot be combined with --no-venv"),
        ("--extra gpu --no-sync", "needs a snapshot"),
        ("--extra gpu --container-image ubuntu", "container"),
        ("--extra gpu --requirements pyproject.toml", "not of --requirements"),
        ("--requirements typo", "is not a file"),
        ("--requirements uv.lock --container-image ubuntu", "container"),
        ("--requirements uv.lock --no-sync", "needs a snapshot"),
        ("--requirements ../.config/uv/uv.toml", "snapshot lacks it"),
    ],
)
def test_unusable_options_are_refused_before_the_upload(lab, options, text):
    lab.lock(WITH_BUILDS)
    assert text in lab.refusal(options)
    assert lab.snapshot is None


def test_extra_needs_a_project(lab):
    lab.write({"a.py": ""})
    assert "needs a uv project" in lab.refusal("--extra gpu")


@pytest.mark.parametrize(
    ("options", "lines", "expected"),
    [
        ("--extra gpu --no-dev", "", ("--extra=gpu", "--no-dev")),
        ("", "#FLURM --extra gpu", ("--extra=gpu",)),
        ("--extra cpu", "#FLURM --extra gpu --no-dev", ("--extra=cpu", "--no-dev")),
    ],
)
def test_selection_implies_a_snapshot_and_overrides_the_script(lab, options, lines, expected):
    lab.lock(WITH_BUILDS)
    job = lab.describe(options, lines=lines, is_remote=False)
    stored = lab.world.job(lab.world.sbatch(lines, spank_job_env=job.spank_job_env))
    assert (stored.spec.code.venv_arguments, job.extra) == (expected, None)


def test_extra_keeps_slurms_meaning_under_a_slurm_conf_and_in_sbatch_lines(lab):
    lab.lock(WITH_BUILDS)
    site = Config(slurm_conf=str(write_tree(lab.root, {"slurm.conf": ""}) / "slurm.conf"))
    for job in (
        lab.describe("--extra a=1", is_remote=False, config=site),
        lab.describe("--extra a=1", has_slurm_conf=True),
        lab.describe(lines="#SBATCH --extra a=1"),
    ):
        assert (job.extra, requested_options(job.script, job.spank_job_env).uv_arguments()) == ("a=1", ())


def test_python_keywords_select_packages():
    options = to_sbatch_options({"extra": ["a", "b"], "group": "c", "all_extras": True, "dev": False})
    assert options == [("extra", "a,b"), ("group", "c"), ("all_extras", None), ("no_dev", None)]


def test_controller_refuses_a_selection_without_a_lock(lab):
    assert "--extra=gpu needs a snapshot with a uv.lock" in lab.world.sbatch("#FLURM --extra gpu")


@pytest.mark.parametrize(
    "text", ["", "[]", '{"pins":[1]}', '{"pins":["é"]}', " " * MAX_RESOLUTION_CHARS + "{}"], ids=len
)
def test_controller_refuses_a_malformed_resolution(lab, text):
    entries = [f"_FLURM_CODE={'0' * 64}/", "_FLURM_VENV=uv.lock", RESOLUTION_PREFIX + text]
    assert "malformed" in lab.world.sbatch("", spank_job_env=entries)


def test_requirements_are_resolved_once_for_all_nodes_and_runs(lab, indexes):
    lab.write({"needs.txt": "-r more.txt\nremote @ git+INDEX/remote.git@main", "more.txt": "dep"})
    job = lab.submit("--requirements needs.txt")
    earlier = (indexes.root / "remote/src/remote/__init__.py").read_text()
    commit_to_remote(indexes.root, "later")
    newer = write_wheel(indexes.root / "public/dep", "dep", "3")
    try:
        show = "python -c 'import dep, remote; print(dep.VERSION, f\"TEXT = {remote.TEXT!r}\")'"
        assert job.run(show) == f"2 {earlier}"
        assert lab.submit("--requirements needs.txt").run(show) == "3 TEXT = 'later'"
    finally:
        newer.unlink()


@thorough_only
def test_requirements_get_a_later_python_on_a_node_without_the_submitters(lab):
    lab.write({"needs.txt": "dep"})
    job = lab.submit("--requirements needs.txt")
    job.code["venv_resolution"] = '{"pins":["dep==1"],"pythons":["3.2",">=3.2"]}'
    assert job.run("dep VERSION") == "1"


@thorough_only
def test_requirements_that_only_nodes_can_resolve_must_be_pinned(lab):
    shutil.rmtree(lab.root / "laptop/.config")
    write_tree(lab.root, {"laptop/.config/uv/uv.toml": "offline = true"})
    lab.write({"loose.txt": "dep>=1", "pinned.txt": "\ufeff# Exported\r\ndep==1 ; os_name == 'posix'\r\n\r\n"})
    assert "pin every package" in lab.refusal("--requirements loose.txt")
    assert lab.submit("--requirements pinned.txt").run("dep VERSION") == "1"
    assert "each node chooses" in lab.notices[-1]

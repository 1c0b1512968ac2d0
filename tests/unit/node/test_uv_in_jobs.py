"""A job's script runs uv as it would in a fresh clone, and keeps the packages and the lock of its submission."""

import shutil
import subprocess

import pytest

from flurm.node.venvs.activation import VenvError
from flurm.node.venvs.store import Store
from tests.support.code_snapshots import needs_git, write_tree
from tests.support.uv_projects import jobs
from tests.support.uv_projects.layouts import BUILDS, LAYOUTS, project
from tests.support.venvs import UV_BUILD, needs_wheels
from tests.thorough import thorough_only

pytestmark = needs_git
indexes, lab = jobs.indexes, jobs.lab
GROUPS = '[dependency-groups]\ndev = ["checker"]\ndocs = ["docs"]\n'
FILES = {"pyproject.toml": project("tensor", more=BUILDS + GROUPS + UV_BUILD), "src/model/__init__.py": ""}
LIST = "python -c 'import importlib.metadata as m; print(*sorted(d.name + d.version for d in m.distributions()))'"
SUBMITTED = "checker2 model1 tensor1+gpu"


@pytest.fixture
def job(lab):
    lab.lock(FILES)
    return lab.submit("--extra gpu")


def slow(*values):
    return [pytest.param(*value if isinstance(value, tuple) else [value], marks=thorough_only) for value in values]


@pytest.mark.parametrize(
    "script",
    [
        "uv venv; uv sync; . .venv/bin/activate; LIST",
        *slow(
            "uv run LIST", "uv sync; uv run LIST", "uv sync --locked; uv run --locked LIST", "uv sync --frozen; LIST",
            "uv lock; uv lock --check; uv tree >&2; uv export >&2; LIST", "uv venv -q .venv; LIST",
            "uv venv --python 3.15; uv sync; LIST", "uv venv --clear; uv run LIST", "rm .venv; uv run LIST",
            "cd src; uv -q run -- LIST", "cd /; uv --directory $OLDPWD sync; LIST", "uv sync --reinstall; LIST",
            "cd /; uv run -qp3.15 --project=$OLDPWD LIST", "uv run echo --extra cpu >&2; LIST",
            "uv pip install tensor; LIST", "(for n in 1 2 3; do uv sync & done; wait); LIST",
            "UV_PROJECT_ENVIRONMENT=other uv run LIST",
        ),
    ],
)  # fmt: skip
def test_uv_keeps_the_packages_and_the_lock(lab, job, script):
    assert job.run(script.replace("LIST", LIST)) == SUBMITTED
    assert (job.directory / "uv.lock").read_bytes() == (lab.top / "uv.lock").read_bytes()


@thorough_only
@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("uv sync --extra cpu", "checker2 model1 tensor1+cpu"),
        *slow(
            ("uv sync --no-dev", "model1 tensor1+gpu"),
            ("uv run --group docs true", "checker2 docs2 model1 tensor1+gpu"),
            ("uv sync --only-group docs", "docs2"),
            ("uv add dep", "checker2 dep2 model1 tensor1+gpu"),
            ("uv remove --dev checker", "model1 tensor1+gpu"),
            ("sed -i 's/\"checker\"/\"checker<2\"/' pyproject.toml; uv run true", "checker1 model1 tensor1+gpu"),
            ("uv pip uninstall checker", "model1 tensor1+gpu"),
            ("$(which -a uv | tail -n 1) pip install checker==1; uv pip list >&2", "checker1 model1 tensor1+gpu"),
        ),
    ],
)  # fmt: skip
def test_script_may_change_its_own_environment_but_no_other(lab, job, script, expected):
    job.run(script)
    assert job.run(LIST) == expected
    assert lab.submit("--extra gpu").run(LIST) == SUBMITTED


@thorough_only
@pytest.mark.parametrize("command", ["cd eval; uv run show.py", *slow("uv run eval/show.py")])
def test_second_project_changes_nothing_in_the_first(lab, command):
    other = {
        "eval/pyproject.toml": project("tensor", name="eval"),
        "eval/show.py": "import tensor; print(tensor.VERSION)",
    }
    lab.lock(FILES | other)
    job = lab.submit("--extra gpu")
    job.variables["UV_PROJECT_ENVIRONMENT"] = str(lab.root / "of_the_shell")
    assert (job.run(command), job.run(LIST)) == ("1", SUBMITTED)
    assert (job.directory / "eval/.venv").is_dir()


@thorough_only
def test_uv_needs_neither_its_cache_nor_the_index_for_what_the_job_has(lab, job):
    job.start()
    shutil.rmtree(lab.root / "node/.cache/uv")
    assert job.run(f"export UV_OFFLINE=1; uv run true; uv sync; {LIST}") == SUBMITTED


@thorough_only
def test_wrapper_runs_the_users_own_uv_with_its_input_and_status(lab, job):
    write_tree(lab.root / "own", {"uv": '#!/bin/sh\ncat; echo "$@" ${UV_NO_SYNC-}; exit 7'}).joinpath("uv").chmod(0o755)
    job.variables["PATH"] = f"{lab.root}/own:{job.variables['PATH']}"
    assert job.run('echo in | uv sync "it\'s" || echo $?') == "in\nsync --extra=gpu --frozen it's\n7"


@thorough_only
def test_uv_that_bypasses_the_wrapper_keeps_the_extra(lab, job):
    write_tree(job.directory, {"inline.py": '# /// script\n# dependencies = ["dep"]\n# ///\nimport dep'})
    assert job.run(f"PATH={lab.root}/bin:$PATH; uv sync; uv run inline.py; uv run {LIST}") == SUBMITTED


@thorough_only
def test_next_run_gets_a_new_layer_but_a_later_step_does_not(job):
    job.run("uv venv --clear")
    assert job.run(LIST) == ""
    assert subprocess.check_output(LIST, shell=True, env=job.start(run=1), text=True).strip() == SUBMITTED


@thorough_only
def test_jobs_own_dot_venv_stays(job):
    write_tree(job.directory, {".venv/notes": "mine"})
    assert job.run("cat .venv/notes") == "mine"


@thorough_only
def test_requirements_are_in_dot_venv(lab):
    lab.write({"needs.txt": "dep"})
    assert lab.submit("--requirements needs.txt").run("uv venv; . .venv/bin/activate; uv pip freeze") == "dep==2"


@thorough_only
def test_failed_build_names_the_address(lab, indexes, capfd):
    lab.lock({"pyproject.toml": project("tool")})
    job, wheel = lab.submit(), indexes.root / "public/tool/tool-2-py3-none-any.whl"
    away = wheel.rename(lab.root / "away")
    try:
        with pytest.raises(VenvError):
            job.start()
    finally:
        away.rename(wheel)
    assert f"n1 cannot fetch {indexes.address}/mirror/tool/{wheel.name};" in capfd.readouterr().err


@pytest.mark.parametrize(
    "name",
    ["src", *(pytest.param(name, marks=[thorough_only, needs_wheels]) for name in ("flat", "hatch", "setuptools_scm"))],
)
def test_job_after_an_edit_runs_no_program(lab, monkeypatch, name):
    lab.write((layout := LAYOUTS[name]).all_files())
    (init,) = lab.top.glob("**/model/__init__.py")
    lab.shell(f"{layout.setup}\nuv lock -q; echo A = 2 > {init}")
    lab.submit().start()
    init.write_text("A = 3")
    job = lab.submit()
    with monkeypatch.context() as patch:
        patch.delattr(subprocess, "Popen")
        job.start()
    assert job.run("cd /; python -c 'import model; print(model.A)'") == "3"


@thorough_only
@pytest.mark.parametrize(
    ("name", "edit", "expression", "expected"),
    [
        ("path_dependency", {"vendor/lib/src/lib/__init__.py": "NAME = 'new'"}, "__import__('lib').NAME", "new"),
        pytest.param("hatch", {"model/a.py": '__version__ = "4"'}, "m.version('model')", "4", marks=needs_wheels),
    ],
)
def test_edit_that_changes_the_installed_files_is_built(lab, name, edit, expression, expected):
    lab.lock(LAYOUTS[name].files)
    lab.submit().start()
    lab.write(edit)
    assert lab.submit().run(f'python -c "import importlib.metadata as m; print({expression})"') == expected


@thorough_only
def test_removal_leaves_nothing_of_a_job_that_ran_uv(job):
    job.run("uv sync")
    (store := Store(job.directory)).remove_job()
    assert [path.suffix for path in store.root.iterdir()] == [".lock"]

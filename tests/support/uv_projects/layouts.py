"""Projects in the layouts that public ones have. INDEX stands for the address of `indexes`."""

from pathlib import Path
from typing import NamedTuple

from tests.support.uv_projects.indexes import PASSWORD, USER
from tests.support.venvs import UV_BUILD

REPORT = """
import hashlib, importlib, importlib.metadata, os, sys
print("report: python", "%d.%d" % sys.version_info[:2])
print("report:", *sorted(f"{each.name}=={each.version}" for each in importlib.metadata.distributions()))
for name in sys.argv[1:]:
    path = importlib.import_module(name).__file__
    digest = "-" if path.endswith(".so") else hashlib.sha256(open(path, "rb").read()).hexdigest()[:8]
    print("report:", name, path.partition("site-packages")[2] or os.path.relpath(path), digest)
"""
"""Prints the distributions, and the place and content of the modules that its arguments name."""
_COMMIT = "git init -qb main; git add .; git -c user.name=a -c user.email=a@example.org commit -qm first"
_SETUPTOOLS = '[build-system]\nrequires = ["setuptools"]\nbuild-backend = "setuptools.build_meta"\n'
_HATCH = '[build-system]\nrequires = ["hatchling"]\nbuild-backend = "hatchling.build"\n'
_DYNAMIC = 'dynamic = ["version"]'
_WORKSPACE = '[tool.uv.workspace]\nmembers = ["packages/*"]\n'
_FROM_WORKSPACE = "[tool.uv.sources]\ncore = { workspace = true }\n"
_EXTRAS = 'optional-dependencies = { plot = ["tool"], text = ["docs"] }\n'
_GROUPS = '[dependency-groups]\ndev = ["checker"]\ndocs = ["docs"]\n'
BUILDS = """
optional-dependencies = { cpu = ["tensor"], gpu = ["tensor"] }
[tool.uv]
conflicts = [[{ extra = "cpu" }, { extra = "gpu" }]]
sources.tensor = [{ index = "cpu", extra = "cpu" }, { index = "gpu", extra = "gpu" }]
index = [{ name = "cpu", url = "INDEX/cpu", explicit = true }, { name = "gpu", url = "INDEX/gpu", explicit = true }]
"""
"""Conflicting extras with their own indexes, as for PyTorch."""
_PRIVATE = """
[tool.uv]
sources.secret = { index = "lab" }
index = [{ name = "lab", url = "INDEX/private", explicit = true }]
"""
_EXTENSION_SETTINGS = '[tool.setuptools]\next-modules = [{ name = "model.fast", sources = ["fast.c"] }]'
_EXTENSION = """
#include <Python.h>
static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, "fast"};
PyMODINIT_FUNC PyInit_fast(void) { return PyModule_Create(&definition); }
"""
_INLINE = '# /// script\n# requires-python = ">=3.15"\n# dependencies = ["tool==1"]\n# ///\n'
_SYSTEM_PYTHON = Path("/usr/bin/python3").resolve().name.removeprefix("python")


class Layout(NamedTuple):
    """A project, and how its user runs `REPORT`, which is in `directory`."""

    files: dict[str, str]
    modules: str
    expected: str
    """A part of the report, which shows that the layout has its effect."""
    directory: str = "."
    options: str = ""
    """The options of both `uv run` and `flurm run`."""
    job_options: str = ""
    setup: str = ""
    """Shell commands for the top directory."""
    command: str = "python report.py"
    prefix: str = ""
    """The words that only the job has before the command."""
    variables: dict[str, str] = {}
    needs_backend: bool = False

    def all_files(self) -> dict[str, str]:
        return {f"{self.directory}/report.py".removeprefix("./"): REPORT} | self.files

    def laptop_command(self) -> str:
        return f"uv run -q {self.options} {self.command} {self.modules}"

    def job_command(self) -> str:
        return f"{self.prefix} {self.command} {self.modules}"


def project(*dependencies: str, more: str = "", name: str = "model", head: str = 'version = "1"') -> str:
    """Return a pyproject.toml whose [project] table continues in `more`."""
    python = "" if "requires-python" in head else 'requires-python = ">=3.15"\n'
    return f'[project]\nname = "{name}"\n{head}\n{python}dependencies = {[*dependencies]}\n{more}'


def select_report(output: str) -> str:
    """Return the lines that `REPORT` has printed, separated by semicolons."""
    return " ; ".join(line.removeprefix("report: ") for line in output.splitlines() if line.startswith("report: "))


def _package(directory: str, name: str, *dependencies: str, more: str = "") -> dict[str, str]:
    text = project(*dependencies, more=more + UV_BUILD, name=name)
    return {f"{directory}pyproject.toml": text, f"{directory}src/{name}/__init__.py": f"NAME = {name!r}"}


def _one_file(*dependencies: str, more: str = "") -> dict[str, str]:
    return {"pyproject.toml": project(*dependencies, more=more)}


def _from_git(backend: str) -> dict[str, str]:
    text = project(head=_DYNAMIC, more=f"[build-system]\n{backend}")
    return {
        "pyproject.toml": text,
        "src/model/__init__.py": "",
        ".gitignore": "uv.lock\n*.egg-info\n_version.py\n*.pyc",
    }


_MEMBERS = _package("packages/core/", "core", "dep") | _package(
    "packages/app/", "app", "core", "tool", more=_FROM_WORKSPACE
)
_SCM = """requires = ["setuptools", "setuptools-scm"]
build-backend = "setuptools.build_meta"
[tool.setuptools_scm]
version_file = "src/model/_version.py"
"""
_VCS = 'requires = ["hatchling", "hatch-vcs"]\nbuild-backend = "hatchling.build"\n[tool.hatch.version]\nsource = "vcs"'
_OLD_PYTHONS = 'version = "1"\nrequires-python = ">=3.8"'

LAYOUTS = {
    "scripts": Layout(_one_file("dep<2") | {"util.py": "A = 1"}, "dep util", "dep==1"),
    "flat": Layout(
        _one_file("dep", more=_SETUPTOOLS) | {"model/__init__.py": "A = 1"}, "model", "model==1",
        directory="examples", needs_backend=True,
    ),
    "src": Layout(_package("", "model", "dep"), "dep model", "src/model/__init__.py"),
    "hatch": Layout(
        {"pyproject.toml": project(head=_DYNAMIC, more=f'{_HATCH}[tool.hatch.version]\npath = "model/a.py"'),
         "model/a.py": '__version__ = "3"', "model/__init__.py": ""},
        "model.a", "model==3", needs_backend=True,
    ),
    "subdirectory": Layout(_package("", "model", "dep"), "dep model", "../../src/model", directory="runs/first"),
    "project_in_a_repository": Layout(
        _package("python/", "model", "dep") | {"web/index.html": ""}, "model", "dep==2", "python/tools", setup=_COMMIT
    ),
    "nested_project": Layout(
        _one_file("dep") | {"study/pyproject.toml": project("dep<2", name="study")}, "dep", "; dep==1 ;", "study",
        setup="uv lock -q",
    ),
    "ignored_lock": Layout(_one_file("dep") | {".gitignore": "*.lock"}, "dep", "dep==2", setup=_COMMIT),
    "workspace_root": Layout(
        _MEMBERS | _one_file("core", more=_FROM_WORKSPACE + _WORKSPACE), "core", "; core==1 dep==2 ;"
    ),
    "workspace_member": Layout(
        _MEMBERS | _one_file("docs", more=_WORKSPACE), "app core", "app==1 core==1 dep==2 tool==2", "packages/app"
    ),
    "virtual_workspace": Layout(_MEMBERS | {"pyproject.toml": _WORKSPACE + _GROUPS}, "app", "app==1 checker==2"),
    "groups_only": Layout({"pyproject.toml": _GROUPS, ".python-version": "3.15"}, "checker", "checker==2"),
    "extra": Layout(_one_file("dep", more=_EXTRAS), "tool", "dep==2 tool==2", options="--extra plot"),
    "all_extras": Layout(_one_file(more=_EXTRAS), "tool docs", "docs==2 tool==2", options="--all-extras"),
    "cpu_build": Layout(_one_file(more=BUILDS), "tensor", "tensor==1+cpu", options="--extra cpu"),
    "gpu_build": Layout(_one_file("tensor", more=BUILDS), "tensor", "tensor==1+gpu", options="--extra gpu"),
    "gpu_build_with_uv_run": Layout(
        _one_file("tensor", more=BUILDS), "tensor", "tensor==1+gpu", options="--extra gpu", prefix="uv sync; uv run"
    ),
    "dev_group": Layout(_one_file("dep", more=_GROUPS), "checker", "; checker==2 dep==2 ;"),
    "other_group": Layout(_one_file(more=_GROUPS), "docs", "; docs==2 ;", options="--no-dev --group docs"),
    "group_by_variable": Layout(_one_file("dep", more=_GROUPS), "dep", "; dep==2 ;", variables={"UV_NO_DEV": "1"}),
    "path_dependency": Layout(
        _one_file("lib", more='[tool.uv.sources]\nlib = { path = "vendor/lib" }')
        | _package("vendor/lib/", "lib", "dep"),
        "lib", "lib /lib/__init__.py",
    ),
    "sibling_dependency": Layout(
        {"app/pyproject.toml": project("lib", more='[tool.uv.sources]\nlib = { path = "../lib", editable = true }')}
        | _package("lib/", "lib", "dep"),
        "lib", "../lib/src/lib/__init__.py", "app", job_options="--sync=..",
    ),
    "git_dependency": Layout(
        _one_file("remote", more='[tool.uv.sources]\nremote = { git = "INDEX/remote.git", branch = "main" }'),
        "remote", "remote==1",
    ),
    "url_dependency": Layout(_one_file("dep @ INDEX/public/dep/dep-1-py3-none-any.whl"), "dep", "dep==1"),
    "c_extension": Layout(
        _one_file(more=_SETUPTOOLS + _EXTENSION_SETTINGS)
        | {"fast.c": _EXTENSION, "src/model/__init__.py": "", ".gitignore": "*.so\nbuild"},
        "model.fast", "src/model/fast.cpython", needs_backend=True,
    ),
    "setuptools_scm": Layout(
        _from_git(_SCM), "model", "model==1.2", setup=f"{_COMMIT}; git tag v1.2", needs_backend=True
    ),
    "hatch_vcs": Layout(
        _from_git(_VCS), "model", "model==1.2", "docs", setup=f"{_COMMIT}; git tag v1.2", needs_backend=True
    ),
    "pinned_python": Layout(
        {"pyproject.toml": project("dep", head=_OLD_PYTHONS), ".gitignore": ".python-version"}, "dep",
        f"python {_SYSTEM_PYTHON}",
        setup=f"echo {_SYSTEM_PYTHON} > .python-version; {_COMMIT}",
    ),
    "private_index": Layout(
        _one_file("secret", more=_PRIVATE), "secret", "secret==1",
        job_options="--env UV_INDEX_LAB_USERNAME --env UV_INDEX_LAB_PASSWORD",
        variables={"UV_INDEX_LAB_USERNAME": USER, "UV_INDEX_LAB_PASSWORD": PASSWORD},
    ),
    "inline_script": Layout(
        {"report.py": _INLINE + REPORT}, "tool", "; tool==1 ;", command="report.py", prefix="uv run"
    ),
    "inline_script_in_a_project": Layout(
        _one_file("tool>1") | {"report.py": _INLINE + REPORT}, "tool", "; tool==1 ;",
        setup="uv lock -q", command="report.py", prefix="uv run",
    ),
}  # fmt: skip

"""`flurm run` on two nodes gives what `uv run` gives on a laptop, whose index and settings the nodes lack."""

import re
import shlex
import tempfile
from pathlib import Path

import pytest

from tests.support.code_snapshots import needs_git
from tests.support.hosts import laptop_lab
from tests.support.hosts.laptop import USER, add_laptop, log_in, needs_firewall
from tests.support.hosts.network import PROGRAMS, TIMEOUT_S, Network, needs_hosts
from tests.support.hosts.project import Project
from tests.support.hosts.separate_homes import SeparateHomes
from tests.support.transcripts import ROOT
from tests.support.uv_projects.indexes import write_indexes
from tests.support.uv_projects.layouts import BUILDS, LAYOUTS, select_report
from tests.support.uv_projects.layouts import project as pyproject
from tests.support.venvs import needs_wheels, write_wheel
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, needs_wheels, needs_git, pytest.mark.timeout(600)]
ADDRESS, PORT = "10.0.0.1", 8000
INDEX = f"http://{ADDRESS}:{PORT}"
TENSOR = "python -c 'import tensor; print(\"got\", tensor.VERSION)'"

project = laptop_lab.project


def use_index(host, name):
    settings = f'python-downloads = "never"\nindex = [{{ url = "{INDEX}/{name}", default = true }}]'
    host.check(f"mkdir -p /etc/uv; echo {shlex.quote(settings)} > /etc/uv/uv.toml")


@pytest.fixture(scope="module")
def lab():
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as directory,
        Network(write_indexes(Path(directory)), has_slurm=False) as network,
    ):
        lab = SeparateHomes(network, controllers=1)
        lab.indexes = Path(directory)
        (host := lab.controllers[0]).check("flurm remote enable")
        command = f"cd {ROOT}; python -m tests.support.uv_projects.indexes {directory} {ADDRESS} {PORT}"
        host.spawn(command, "/var/log/indexes.log")
        wait_until(lambda: host.run(f"exec 3<> /dev/tcp/{ADDRESS}/{PORT}").exit == 0, TIMEOUT_S)
        for each in (host, *lab.nodes):
            use_index(each, "public")
        yield lab


@pytest.fixture(scope="module")
def laptop(lab):
    log_in(laptop := add_laptop(lab.network), lab.controllers[0], "alice")
    laptop.check(f"nft add rule inet laptop output tcp dport {PORT} accept")
    use_index(laptop, "mirror")
    return laptop


@pytest.mark.parametrize("name", LAYOUTS)
def test_both_nodes_have_the_packages_and_files_of_uv_run(laptop, name):
    layout, project = LAYOUTS[name], Project(laptop, name, USER)
    for path, text in layout.all_files().items():
        project.write(path, text.replace("INDEX", INDEX))
    project.check(f"rm train.py; {layout.setup}")
    start = "".join(f"export {key}={value}; " for key, value in layout.variables.items()) + f"cd {layout.directory}"
    expected = select_report(project.check(f"{start}; {layout.laptop_command()}"))
    assert layout.expected in expected
    # The second node builds the environment for a step, and not for the script.
    step = f"srun --label sh -ec {shlex.quote(layout.job_command())}"
    output = project.check(f"{start}; flurm run -N2 {layout.options} {layout.job_options} {step}")
    reports = ("\n".join(re.findall(rf"(?m)^{task}: (.*)", output)) for task in (0, 1))
    assert [*map(select_report, reports)] == [expected] * 2


def test_extra_reaches_every_kind_of_job(project):
    project.write("pyproject.toml", pyproject("tensor", more=BUILDS).replace("INDEX", INDEX))
    project.write("job.sh", f"#!/bin/sh\n#FLURM --extra gpu\nsrun --export=NONE {TENSOR}")
    project.check("uv lock -q")

    def versions(command):
        return re.findall(r"got (\S+)", project.check(f"job=$({command}); flurm wait $job >&2; flurm logs $job"))

    first = project.submit("-N2 job.sh")
    assert versions(f"echo {first}") == ["1+gpu"] * 2
    assert versions(f"flurm rerun --parsable {first}") == ["1+gpu"] * 2
    assert versions(f"flurm rerun --parsable --sync . {first}") == ["1+gpu"] * 2
    assert versions(f"flurm rerun --parsable --extra cpu {first}") == ["1+cpu"] * 2
    assert versions(f"flurm sweep --parsable --extra gpu --grid a=1,2,3 {TENSOR} {{a}}") == ["1+gpu"] * 3
    project.write("submit.py", f"import flurm\nprint(flurm.submit({TENSOR!r}, extra='gpu', dev=False).id)")
    assert versions("python submit.py") == ["1+gpu"]


def test_requirements_keep_their_versions_on_another_node_and_in_a_rerun(lab, project):
    project.write("needs.txt", "checker")
    job = project.submit("--hold -w node1 --requirements needs.txt checker VERSION")
    newer = write_wheel(lab.indexes / "public/checker", "checker", "3")
    try:
        assert project.check(f"flurm scontrol release {job}; flurm logs --follow {job}").endswith("\n2\n")
        assert project.check(f"flurm logs --follow $(flurm rerun --parsable -w node2 {job})").endswith("\n2\n")
        assert project.check("flurm run --requirements needs.txt checker VERSION").endswith("\n3\n")
    finally:
        newer.unlink()


def test_job_submits_another_although_its_node_has_other_settings(project):
    project.write("pyproject.toml", pyproject("tensor", more=BUILDS).replace("INDEX", INDEX))
    project.check("uv lock -q")
    inner = f"{PROGRAMS}/flurm run -w node2 --extra cpu {TENSOR}"
    assert "got 1+cpu" in project.check(f"flurm run -w node1 --extra gpu {inner}")


def test_every_job_has_uv_after_the_users_own(lab):
    project = Project(lab.nodes[0], "own_uv", "bob")
    project.write("bin/uv", "#!/bin/sh\necho own")
    run = "$(command -v flurm) run -w node1 uv --version"
    assert project.check(f"env PATH=/usr/bin:/bin {run}").startswith("uv 0.")
    assert project.check(f"chmod +x bin/uv; env PATH=/usr/bin:/bin:$PWD/bin {run}") == "own\n"


def test_why_names_the_address_that_a_node_cannot_fetch(project):
    layout = LAYOUTS["private_index"]
    project.write("pyproject.toml", layout.files["pyproject.toml"].replace("INDEX", INDEX))
    variables = " ".join(f"{key}={value}" for key, value in layout.variables.items())
    job = project.check(f"export {variables}; uv lock -q; flurm submit --parsable -w node1 --env UV_NO_CACHE=1 true")
    why = project.check(f"flurm wait {job.strip()} || flurm why {job}")
    assert f"Node node1 cannot fetch {INDEX}/private/secret/secret-1-py3-none-any.whl" in " ".join(why.split())


def test_clean_shows_the_cache_of_uv_until_its_command_has_emptied_it(lab, project):
    project.write("pyproject.toml", pyproject("setuptools"))
    project.check("uv lock -q; flurm run -w node2 true")
    project.run("flurm clean --older-than 0s")
    (command,) = re.findall(r"uv's cache on node2 has \d.*iB; `(.*)`", project.run("flurm clean --node node2").stderr)
    assert "uv's cache" not in lab.controllers[0].run("flurm clean --node node2", "bob").stderr
    project.check(command)
    assert "uv's cache" not in project.run("flurm clean --node node2").stderr

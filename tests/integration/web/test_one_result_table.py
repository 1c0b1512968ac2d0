"""The command, Python and the pages give the same results for a task in every state."""

import json
import re

import pytest

import flurm.testing
from tests.support.flurmd.commands import run_command
from tests.support.ports import free_ports
from tests.support.waiting import wait_until
from tests.support.web.harness import WebClient
from tests.thorough import thorough_only

pytestmark = pytest.mark.timeout(300)
TIMEOUT_S = 90
TRAIN = """
echo "{\\"step\\": 1, \\"loss\\": $SLURM_ARRAY_TASK_ID}" >> metrics.jsonl
case $1 in
fails) exit 3;;
retried) [ -e "$2" ] || exit 3; echo '{"step": 2, "loss": 0.5}' >> metrics.jsonl;;
done) ;;
*) exec sleep 900;;
esac
"""
EXPECTED = {
    "done": ("COMPLETED", 1), "fails": ("FAILED", 2), "retried": ("COMPLETED", 0.5), "runs": ("RUNNING", 4),
    "paused": ("PENDING", 5), "dropped": ("CANCELLED", 6), "cancelled": ("CANCELLED", 7), "suspended": ("SUSPENDED", 8),
    "requeued": ("PENDING", 9), "held": ("PENDING", None),
}  # fmt: skip
"""The state and the loss of each task, by its parameter. "dropped" is cancelled while it is paused."""


@pytest.fixture(scope="module", params=["live", pytest.param("purged", marks=thorough_only)])
def lab(request, tmp_path_factory):
    """Yield a cluster that also has a `sweep` with the `EXPECTED` tasks, and the client of its `owner`."""
    directory, (port,) = tmp_path_factory.mktemp("results"), free_ports(1)
    (project := directory / "project").mkdir()
    (project / "train.sh").write_text(TRAIN)
    (project / "metrics.jsonl").write_text('{"step": 7, "loss": 99, "local": 1}\n')
    toml = f'http_port = {port}\njob_directory = "{directory}/jobs"\nmin_job_age = 2'
    with pytest.MonkeyPatch.context() as patch, flurm.testing.cluster(cpus=16, toml=toml) as lab:
        patch.chdir(project)
        command = ["sh", "train.sh", "{x}", f"{directory}/fixed"]
        job = lab.sweep_job = lab.sweep(command, {"x": [*EXPECTED]}, hold=True, mem="100M")
        run_command(lab, "scontrol", "release", f"{job}_[1-9]")
        wait_until(lambda: all(row.metrics for row in job.results()[:9]), TIMEOUT_S)
        job.task(3).wait()
        (directory / "fixed").touch()
        run_command(lab, "retry", f"{job}_3")
        job.task(5).pause()
        job.task(6).pause()
        job.task(7).cancel()
        run_command(lab, "scontrol", "suspend", f"{job}_8")
        run_command(lab, "scontrol", "requeuehold", f"{job}_9")
        wait_until(lambda: all(job.task(task).state == "PENDING" for task in (5, 6, 9)), TIMEOUT_S)
        job.task(6).cancel()
        wait_until(lambda: [row.state for row in job.results()] == [row[0] for row in EXPECTED.values()], TIMEOUT_S)
        if request.param == "purged":
            job.cancel()
            wait_until(lambda: not run_command(lab, "squeue", "-h", "-t", "all"), TIMEOUT_S)
        lab.owner = WebClient(port, run_command(lab, "scontrol", "token").strip().removeprefix("SLURM_JWT="))
        yield lab


def list_cells(page):
    rows = re.findall(r'<tr id="task-.*?</tr>', page.html)
    return [[re.sub("<.*?>", "", cell) for cell in re.findall("<td.*?>(.*?)</td>", row)] for row in rows]


def list_lines(page):
    return re.findall(r"<title>(\S+): \S+</title><polyline", page.html)


def test_each_task_has_the_values_that_it_wrote(lab):
    rows = lab.sweep_job.results()
    assert {row.parameters["x"]: row.metrics.get("loss") for row in rows} == {x: row[1] for x, row in EXPECTED.items()}
    assert {name for row in rows for name in row.metrics} == {"step", "loss"}


def test_command_has_the_rows_of_python(lab):
    printed = json.loads(run_command(lab, "results", str(lab.sweep_job), "--json"))
    assert printed == [row._asdict() for row in lab.sweep_job.results()]


def test_array_page_ranks_as_the_command_does(lab):
    printed = [line.split() for line in run_command(lab, "results", str(lab.sweep_job), "--sort", "loss").splitlines()]
    wait_until(lambda: list_cells(lab.owner.get(f"/arrays/{lab.sweep_job}?sort=loss")) == printed[1:], TIMEOUT_S)


def test_overlay_has_the_rows_that_are_not_hidden(lab):
    tasks, path = [row.task for row in lab.sweep_job.results()], f"/arrays/{lab.sweep_job}"
    wait_until(lambda: list_lines(lab.owner.get(path)) == tasks[:9], TIMEOUT_S)
    link = re.search(f'Hide the curves of {tasks[2]}" href="(.*?)"', lab.owner.get(path).html)[1]
    wait_until(lambda: list_lines(lab.owner.get(link)) == tasks[:2] + tasks[3:9], TIMEOUT_S)
    assert f'Show the curves of {tasks[2]}" href="{path}"' in lab.owner.get(link).html


@pytest.mark.parametrize("task", [5, 6, 9], ids=["paused", "dropped", "requeued"])
def test_page_of_a_task_without_a_node_has_its_values_curve_and_files(lab, task):
    parts, path = (f"<bdi>{task}</bdi>", "chart curve", ">train.sh<"), f"/jobs/{lab.sweep_job}_{task}?scale=log"
    wait_until(lambda: all(map(lab.owner.get(path).html.__contains__, parts)), TIMEOUT_S)

"""Curves, TensorBoard and pauses from a laptop, on three joined machines. Screenshots stay in pytest's directory."""

import json
import re
import sys
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.support.hosts.laptop import USER, needs_firewall
from tests.support.hosts.network import TIMEOUT_S, needs_hosts
from tests.support.hosts.three_nodes import STORE
from tests.support.waiting import wait_until
from tests.support.web.browser import check_layouts, chromium, open_tab
from tests.support.web.laptop_lab import LaptopLab
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, pytest.mark.timeout(900)]
TENSORBOARD = Path(sys.prefix, "tensorboard")
TRAIN = """
import json, math, random, sys, time
rate, is_endless = float(sys.argv[1]), len(sys.argv) > 2
with open("metrics.jsonl", "a", buffering=1) as file:
    for step in range(10**6 if is_endless else 5000):
        row = {"step": step, "loss": 0.2 + 2 * math.exp(-rate * step / 100) + random.random() / 9, "phase": "<b>x</b>"}
        if step % 500 == 0:
            row["<img src=x>"] = {"acc": math.nan if step == 1000 else 1 - 1 / (2 + rate * step)}
        print(json.dumps(row), file=file)
        time.sleep(0.05 * (step > 5000))
    file.write('{"step": 5000, "lo')
"""
WRITE_EVENTS = """
import os, time
from tensorboard.summary import Writer
writer, run = Writer("logs"), int(os.environ.get("SLURM_RESTART_COUNT", 0))
for step in range(1000 * run, 1000 * run + 900):
    writer.add_scalar("loss", 1 / (step + 1), step)
    writer.flush()
    time.sleep(1)
"""
ASK_NODE = """
import sys
from flurm.client.connection import client_from_config
from flurm.client.cp.node_files import NodeFiles, NoDirectoryError
from protocol.curves import ReadCurves, ReadEvents
node = NodeFiles(client_from_config(), "two")
print(bool(node.ask(ReadCurves(sys.argv[1:], "metrics.jsonl"))[0].values))
try:
    print(node.ask(ReadEvents(sys.argv[1], {})) is not None)
except NoDirectoryError:
    print(False)
"""


@pytest.fixture(scope="module")
def lab():
    with LaptopLab.create() as lab:
        lab.project.write("train.py", TRAIN)
        yield lab


def results(lab, job):
    return json.loads(lab.project.check(f"flurm results {job} --json"))


def test_job_page_has_live_charts_and_can_pause_and_continue(lab, tmp_path):
    job = lab.project.submit(f"-J watched {sys.executable} train.py 0.1 endless")
    with lab.open(f"/jobs/{job}") as page:
        expect(page.locator("#charts h2")).to_have_text(["loss", "<img src=x>.acc"])
        expect(page.locator("#result")).to_contain_text("phase <b>x</b>")
        expect(page.locator("#charts")).to_contain_text("Left out: 1 NaN or infinite value")
        assert page.locator("#curves img, #result b").count() == 0
        last_step = page.locator("#charts .plot > p:last-child > :last-child").first
        expect(last_step).not_to_have_text(last_step.inner_text())
        check_layouts(page, tmp_path, "curves")
        page.get_by_role("button", name="Pause").click()
        expect(page.locator("#state")).to_have_text("paused")
        expect(page.locator("#charts h2")).to_have_count(2)
        page.get_by_role("button", name="Continue").click()
        expect(page.locator("#state")).to_have_text("running")
    lab.project.check(f"flurm cancel {job}")


def test_sweep_page_overlays_its_tasks_and_a_task_has_its_parameters(lab, tmp_path):
    job = lab.project.check(
        f"flurm sweep --parsable --grid lr=0.03,0.1,0.3,1 {sys.executable} train.py '{{lr}}'"
    ).strip()
    lab.project.check(f"flurm wait {job}")
    assert [(row["metrics"]["step"], row["note"]) for row in results(lab, job)] == [(4999, "")] * 4
    with lab.open(f"/arrays/{job}") as page:
        expect(page.get_by_role("img", name="loss by step").locator("polyline")).to_have_count(4)
        expect(page.locator("#results tbody tr").first).to_contain_text("4999")
        check_layouts(page, tmp_path, "overlay")
        page.get_by_role("link", name=f"Hide the curves of {job}_4").click()
        expect(page.get_by_role("img", name="loss by step").locator("polyline")).to_have_count(3)
        page.get_by_role("link", name=f"{job}_3", exact=True).click()
        expect(page.locator("#result")).to_contain_text("lr 0.3")


def test_owner_browses_the_files_of_a_job(lab, tmp_path):
    script = "mkdir out; head -c 5000000 /dev/zero > 'out/<b>&model.pt'; touch $(printf 'out/\\\\377')"
    lab.project.write("files.sh", script)
    job = lab.project.submit("sh files.sh")
    lab.project.check(f"flurm wait {job}")
    with lab.open(f"/jobs/{job}") as page:
        expect(page.locator("#listing")).to_contain_text("train.py")
        check_layouts(page, tmp_path, "files")
        page.get_by_role("link", name="out/", exact=True).click()
        expect(page.locator("#listing tbody tr").first).to_contain_text(re.compile(r"<b>&model.pt\s*4.8 MiB"))
        url = page.get_by_role("link", name="model.pt").get_attribute("href")
        assert page.evaluate("(url) => fetch(url).then((reply) => reply.blob()).then((it) => it.size)", url) > 5000000
        assert page.goto(f"/jobs/{job}?dir=../..").status == 400


def test_administrator_moves_the_jobs_of_a_node(lab):
    job = lab.project.submit("--retries 1 -x one sleep 900")
    first = wait_until(lambda: lab.project.check(f"flurm squeue -hj {job} -o %N").strip(), TIMEOUT_S)
    link = lab.machines["one"].check("flurm login").strip().replace("localhost", "127.0.0.1")
    with chromium(lab.machines["one"], "bob", lab.browser) as browser, open_tab(browser, 9090) as page:
        page.goto(link, wait_until="commit")
        expect(page.locator("#live")).to_have_text("live")
        page.goto(f"/nodes/{first}")
        page.get_by_role("link", name="Drain and move jobs").click()
        page.get_by_label("Reason").fill("new fans")
        page.get_by_role("button", name="Drain and move jobs").click()
        expect(page.locator("#why")).to_contain_text("new fans")
    lab.wait_for(f"flurm squeue -hj {job} -o %N", ({"two", "three"} - {first}).pop())
    lab.machines["one"].check(f"flurm resume {first}; flurm cancel {job}")


def test_file_of_a_local_run_is_no_result(lab):
    lab.project.write("metrics.jsonl", '{"loss": 1}')
    job = lab.project.submit("true")
    lab.project.check(f"rm metrics.jsonl; flurm wait {job}")
    assert results(lab, job)[0]["metrics"] == {}


def test_node_gives_curves_and_events_only_to_the_owner(lab):
    job = lab.project.submit(f"-w two {sys.executable} train.py 1")
    lab.project.check(f"flurm wait {job}")
    name = lab.machines["two"].check(f"ls flurm-jobs | grep -m1 '^job-{job}-'", "alice").strip()
    answers = [lab.machines["one"].check(f"python - {name} <<'END'{ASK_NODE}END", user) for user in ("alice", "bob")]
    assert answers == ["True\nTrue\n", "False\nFalse\n"]


def test_pages_give_curves_files_and_earlier_runs_only_to_the_owner(lab):
    def get(path, user):
        curl = "curl -s --noproxy '*' -b jar -c jar -H 'Origin: http://localhost:9090' localhost:9090"
        return lab.machines["one"].check(f"{curl}/login -d local=yes; {curl}{path}", user)

    job = lab.project.submit(f"'echo secret; {sys.executable} train.py 1'")
    lab.project.check(f"flurm wait {job}")
    lab.machines["one"].check("flurm sacctmgr -i add user bob account=default adminlevel=operator")
    for path, text in (
        (f"/jobs/{job}", "<h2><bdi>loss"),
        (f"/jobs/{job}", 'id="listing"'),
        (f"/jobs/{job}/output?run=1", "secret\n"),
    ):
        wait_until(lambda path=path, text=text: text in get(path, "alice"), TIMEOUT_S)
        assert "Log out" in (page := get(path, "bob")) and text not in page


@pytest.mark.skipif(not (TENSORBOARD / ".ready").exists(), reason="`make thorough` installs TensorBoard")
def test_tensorboard_shows_two_jobs_from_two_nodes_also_after_one_has_moved(lab):
    def last_steps():
        url = "127.0.0.1:6006/data/plugin/scalars/scalars?tag=loss&run={}/logs"
        replies = (lab.laptop.run(f"{curl} -b jar '{url.format(run)}'", USER).stdout for run in runs)
        return [max((point[1] for point in json.loads(reply or "[]")), default=0) for reply in replies]

    lab.project.write("events.py", WRITE_EVENTS)
    command = f"--retries 1 {TENSORBOARD}/bin/python events.py"
    moving = lab.project.submit(f"-J a -x one {command}")
    first = wait_until(lambda: lab.project.check(f"flurm squeue -hj {moving} -o %N").strip(), TIMEOUT_S)
    staying = lab.project.submit(f"-J b -w one {command}")
    runs, curl = (f"{moving}-a", f"{staying}-b"), "curl -sf --noproxy '*'"
    lab.laptop.spawn(
        f"echo $$ > pid; PATH=$PATH:{TENSORBOARD}/bin exec flurm tensorboard a {staying} > link", "tb.log", USER
    )
    wait_until(lambda: not lab.laptop.run(f'{curl} -c jar "$(cat link)"', USER).exit, TIMEOUT_S)
    before = wait_until(lambda: all(steps := last_steps()) and steps, TIMEOUT_S)
    assert lab.laptop.run(f'{curl} "$(cat ~{USER}/link)"').exit  # Not even root gets in with the link.
    lab.machines["one"].check(f"flurm drain {first} --move")
    wait_until(lambda: (steps := last_steps())[0] > 1000 and steps[1] > before[1], TIMEOUT_S)
    assert lab.project.check(f"flurm squeue -hj {moving} -o %N").strip() != first
    lab.laptop.check("kill $(cat pid)", USER)
    wait_until(lambda: lab.laptop.run("pgrep -u dana tensorboard || ls -d /tmp/flurm-tensorboard-*").exit, TIMEOUT_S)
    lab.machines["one"].check(f"flurm resume {first}; flurm scancel -u alice")


def test_curves_come_from_the_copy_when_the_node_is_off(lab):
    """This comes last, because a machine stays off."""
    job = lab.project.submit(f"-w three {sys.executable} train.py 1")
    lab.project.check(f"flurm wait {job}")
    wait_until(lambda: has_final_copy(lab, job), TIMEOUT_S)
    lab.machines["three"].power_off()
    wait_until(lambda: results(lab, job)[0]["metrics"].get("step") == 4999, TIMEOUT_S)
    with lab.open(f"/jobs/{job}") as page:
        expect(page.locator("#charts h2")).to_have_count(2)


def has_final_copy(lab, job):
    heads = (head for name in ("one", "two") for head in lab.machines[name].path(STORE).glob(f"job-{job}-*/head"))
    return any(json.loads(head.read_text())["labels"].get("is_final") for head in heads)

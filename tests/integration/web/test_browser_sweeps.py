"""A sweep in the commands and in Chromium, on a cluster with mock GPUs. Screenshots stay in pytest's directory."""

import contextlib
import re
import subprocess

import pytest
from playwright.sync_api import expect

import flurm.testing
from tests.support.flurmd.commands import FLURM, run_command
from tests.support.ports import free_ports
from tests.support.resources.mock_nvidia import MockNvidia
from tests.support.waiting import wait_until
from tests.support.web.browser import chromium, open_tab
from tests.support.web.harness import WebClient
from tests.thorough import thorough_only

pytestmark = [thorough_only, pytest.mark.timeout(600)]
TRAIN = """
echo "training with $1"
case $1 in
fail*) echo "bad rate"; exit 3;;
wait*) exec sleep 900;;
*) echo "{\\"loss\\": $1, \\"<i>tag</i>\\": \\"<b>=1+1</b>\\"}" > metrics.json;;
esac
"""


@contextlib.contextmanager
def start_lab(directory, toml=""):
    """Yield a cluster with one GPU. It also has `port`, `link` and `directory`."""
    (project := directory / "project").mkdir()
    (project / "train.sh").write_text(TRAIN)
    (port,) = free_ports(1)
    with pytest.MonkeyPatch.context() as patch:
        MockNvidia(directory, directory).activate(patch).add_gpus(0)
        patch.chdir(project)
        with flurm.testing.cluster(
            gpus=1, toml=f'http_port = {port}\njob_directory = "{directory}/jobs"\n{toml}'
        ) as lab:
            lab.port, lab.link = port, run_command(lab, "login").strip().replace("localhost", "127.0.0.1")
            lab.directory = directory
            yield lab


def start_sweep(lab, values, counts):
    """Submit a sweep, and return its ID once `flurm show` has these counts."""
    options = "--parsable", "--gpus", "1", "--name", "<b>rates</b>", "--grid", f"x={values}"
    job = run_command(lab, "sweep", *options, "sh", "train.sh", "{x}").strip()
    wait_until(lambda: counts in run_command(lab, "show", job), 240)
    return job


def run_with_notices(*args):
    return subprocess.run(
        [FLURM, *args], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120, check=False
    ).stdout


def press(page, locator):
    """Reach an element with the Tab key alone, and activate it."""
    for _ in range(80):
        page.keyboard.press("Tab")
        if locator.evaluate("(it) => it === document.activeElement"):
            return page.keyboard.press("Enter")
    pytest.fail("the Tab key does not reach the element")


@pytest.fixture(scope="class")
def lab(tmp_path_factory):
    with start_lab(tmp_path_factory.mktemp("sweeps")) as lab:
        lab.sweep = start_sweep(lab, "0.5,fail<b>,0.25,fail2,wait,wait2", "1 running, 1 pending, 2 completed, 2 failed")
        yield lab


@pytest.fixture(scope="class")
def browser():
    with chromium() as browser:
        yield browser


@contextlib.contextmanager
def logged_in(browser, lab, size="desk"):
    with open_tab(browser, lab.port, size) as page:
        page.goto(lab.link, wait_until="commit")
        expect(page.locator("#live")).to_have_text("live")
        yield page


class TestRunningSweep:
    def test_commands_summarize_it(self, lab):
        job = lab.sweep
        wait_until(lambda: "(waits for free resources)" in run_command(lab, "queue"), 60)
        summary = (
            f"Array {job} has 6 tasks: 1 running, 1 pending, 2 completed, 2 failed.\n"
            "  2 failed: exited with code 3 (tasks 2,4)\n  1 pending: waits for free resources (task 6)\n"
        )
        assert run_command(lab, "show", job).startswith(summary) and run_command(lab, "why", job).startswith(summary)
        assert "(Resources)" in run_command(lab, "squeue") and "unknown" in run_command(lab, "queue", "--start")
        assert "unknown" in run_command(lab, "queue", "--start", "-j", f"{job}_6")
        logs = run_with_notices("logs", job)
        assert logs.startswith(f"flurm: job {job}_1:\ntraining with 0.5\nflurm: job {job}_2:\ntraining with fail<b>\n")
        assert re.search(r"flurm: job \d+_\[?6]? is pending: waits for free resources\n$", logs)

    @pytest.mark.parametrize("size", ["desk", "phone"])
    def test_page_shows_the_results_as_text(self, lab, browser, size):
        with logged_in(browser, lab, size) as page:
            press(page, page.get_by_role("link", name="<b>rates</b>").first)
            expect(page.locator("#results")).to_contain_text("<b>=1+1</b>")
            press(page, page.get_by_role("link", name="loss"))
            first_row = [f"{lab.sweep}_3", "0.25", "COMPLETED", "0.25", "<b>=1+1</b>", ""]
            expect(page.locator("#results tbody tr:first-child td")).to_have_text(first_row)
            assert page.locator("#results b, #results i, h1 b").count() == 0
            assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
            for scheme in ("light", "dark"):
                page.emulate_media(color_scheme=scheme)
                page.screenshot(path=lab.directory / f"array-{size}-{scheme}.png", full_page=True)
            press(page, page.locator("#why-failed a"))
            expect(page.locator("td.job")).to_have_text([f"{lab.sweep}_2", f"{lab.sweep}_4"])
            page.goto("/?state=all", wait_until="commit")
            expect(page.locator(".jobs")).to_contain_text("exited with code 3 on n1")
            expect(page.locator(".jobs")).to_contain_text("waits for free resources, start unknown")
            page.screenshot(path=lab.directory / f"jobs-{size}.png", full_page=True)

    def test_owner_cancels_the_rest_and_retries_the_failed(self, lab, browser):
        with logged_in(browser, lab) as page:
            page.goto(f"/arrays/{lab.sweep}", wait_until="commit")
            press(page, page.get_by_role("button", name="Cancel the rest"))
            expect(page.locator("#state-cancelled")).to_have_text("Cancelled 2")
            press(page, page.get_by_role("button", name="Retry 2 failed tasks"))
            expect(page.locator("#results td:nth-child(2)")).to_have_text(["fail<b>", "fail2"])
            expect(page.locator("#state-failed")).to_have_text("Failed 2")
            assert not page.url.endswith(f"/{lab.sweep}")

    def test_retries_are_marked_in_the_commands_and_on_the_page(self, lab, browser):
        script = 'echo "try $SLURM_RESTART_COUNT"; [ "$SLURM_RESTART_COUNT" = 1 ] || exit 3'
        mark, expected = "run 2 on n1 (run 1 exited with code 3)", r"(?s)try 0?\n.*{}:\ntry 1\n"
        output = run_with_notices("run", "--retries", "1", "--retry-delay", "1s", script)
        assert re.search(expected.format(re.escape(mark)), output), output
        job = max(map(int, run_command(lab, "squeue", "-h", "-t", "all", "-o", "%A").split()))
        assert re.fullmatch(expected.format(re.escape(mark)), run_with_notices("logs", str(job)))
        with logged_in(browser, lab) as page:
            page.goto(f"/jobs/{job}", wait_until="commit")
            expect(page.locator("#tail")).to_contain_text(f"--- {mark} ---\ntry 1")
            page.screenshot(path=lab.directory / "retried.png", full_page=True)


def test_purged_tasks_are_still_counted_and_can_be_retried(tmp_path):
    with start_lab(tmp_path, "min_job_age = 2") as lab:
        job = start_sweep(lab, "0.5,fail", "1 completed, 1 failed")
        wait_until(lambda: not run_command(lab, "squeue", "-h", "-t", "all"), 120)
        assert "1 completed, 1 failed" in run_command(lab, "show", job)
        assert "training with 0.5" in run_with_notices("logs", job)
        owner = WebClient(lab.port, run_command(lab, "scontrol", "token").strip().removeprefix("SLURM_JWT="))
        wait_until(lambda: f"{job}_1 0.5 COMPLETED 0.5" in owner.get(f"/arrays/{job}").text, 60)
        wait_until(lambda: "1 task exited with code 3: bad rate (2)" in owner.get(f"/arrays/{job}").text, 60)
        retried = owner.post(f"/arrays/{job}/retry", {}).headers["Location"]
        assert owner.get(retried).jobs == [f"{retried.rpartition('/')[2]}_2"]
        wait_until(lambda: not run_command(lab, "squeue", "-h", "-t", "all"), 120)
        assert f'href="{retried}"' in owner.get(f"/arrays/{job}").html
        assert owner.post(f"/arrays/{job}/retry", {}).headers["Location"] == retried

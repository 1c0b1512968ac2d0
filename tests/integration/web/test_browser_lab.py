"""A lab's pages in Chromium, against a running cluster with mock GPUs. Screenshots stay in pytest's directory."""

import csv
import json
import re
import tarfile
from pathlib import Path

import pytest
from playwright.sync_api import expect

import flurm.testing
from tests.support.flurmd.commands import run_command
from tests.support.ports import free_ports
from tests.support.resources.mock_nvidia import MockNvidia
from tests.support.waiting import wait_until
from tests.support.web.browser import chromium, open_tab
from tests.support.web.harness import WebClient
from tests.thorough import thorough_only

pytestmark = [thorough_only, pytest.mark.timeout(600)]
NAME = "<b>=1+1</b>"
CLIPPED = """() => [...document.querySelectorAll("nav a, .filters > *, .range > *, td.job small, .timetable td.number")]
  .filter((it) => it.checkVisibility() && it.getBoundingClientRect().right > innerWidth).map((it) => it.outerHTML)"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    """Yield a cluster with a job on 2 GPUs that failed once and then wrote results. It also has `port` and `link`."""
    directory, (port,) = tmp_path_factory.mktemp("lab"), free_ports(1)
    (project := directory / "project").mkdir()
    (project / "train.sh").write_text('sleep 3; mkdir -p out; echo 0.93 > out/score; [ "$SLURM_RESTART_COUNT" ]\n')
    with pytest.MonkeyPatch.context() as patch:
        MockNvidia(directory, directory).activate(patch).add_gpus(0, 1)
        patch.chdir(project)
        toml = f'http_port = {port}\njob_directory = "{directory}/jobs"'
        with flurm.testing.cluster(gpus=2, toml=toml) as cluster:
            # Only GPUs with device files have parts.
            Path(cluster.config).with_name("gres.conf").write_text(f"Name=gpu File={directory}/dev/nvidia[0-1]\n")
            cluster.fail_node("n1")
            cluster.restore_node("n1")
            options = {"gpus": 2, "retries": 1, "retry_delay": "1s", "sync": True}
            cluster.trained = cluster.submit(["sh", "train.sh"], name=NAME, **options)
            assert cluster.trained.wait(180) == 0
            cluster.port, cluster.link = port, run_command(cluster, "login").strip().replace("localhost", "127.0.0.1")
            cluster.directory = directory
            yield cluster


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


def log_in(page, lab):
    page.goto(lab.link, wait_until="commit")
    expect(page.locator("#live")).to_have_text("live")


def press(page, locator):
    """Reach an element with the Tab key alone, and activate it."""
    for _ in range(80):
        page.keyboard.press("Tab")
        if locator.evaluate("(it) => it === document.activeElement"):
            return page.keyboard.press("Enter")
    pytest.fail("the Tab key does not reach the element")


def test_hours_of_a_retried_job_agree_with_sacct(lab, browser):
    def both_runs():
        lines = run_command(lab, "sacct", "-nPXD", "-o", "State,ElapsedRaw", "-j", lab.trained.id).split()
        return len(lines) == 2 and lines[1].startswith("COMPLETED") and [int(line.split("|")[1]) for line in lines]

    gpu_hours = round(2 * sum(wait_until(both_runs, 60)) / 3600, 4)
    assert json.loads(run_command(lab, "usage", "--since", "1d", "--json"))["total"]["gpu_hours"] == gpu_hours > 0
    with open_tab(browser, lab.port) as page:
        log_in(page, lab)
        page.goto("/usage?since=1d")
        with page.expect_download() as download:
            press(page, page.get_by_role("link", name="Download CSV"))
        assert (text := download.value.path().read_text()) == run_command(lab, "usage", "--since", "1d", "--csv")
        assert float(next(csv.DictReader(text.splitlines()))["gpu_hours"]) == gpu_hours
        press(page, page.get_by_role("link", name="By account"))
        expect(page.get_by_role("img", name="GPU hours by account")).to_be_visible()


def test_history_and_job_page_give_one_submission_time(lab, browser):
    with open_tab(browser, lab.port) as page:
        log_in(page, lab)
        page.goto(f"/jobs/{lab.trained.id}")
        submitted = page.locator("dt:text-is('Submitted') + dd").inner_text()
        page.goto("/history")
        expect(page.locator(f"#job-{lab.trained.id} td.submitted")).to_have_text(submitted)
        expect(page.locator(f"#job-{lab.trained.id} td.name")).to_have_text(NAME)


def test_owner_downloads_results_by_keyboard(lab, browser):
    with open_tab(browser, lab.port) as page:
        log_in(page, lab)
        page.goto(f"/jobs/{lab.trained.id}")
        for path, pattern in (("out", "out/score"), ("", r"job-\S+/out/score")):
            page.get_by_label("Path in the job's directory").fill(path)
            with page.expect_download() as download:
                press(page, page.get_by_role("button", name="Download results"))
            with tarfile.open(download.value.path()) as archive:
                (score,) = (name for name in archive.getnames() if re.fullmatch(pattern, name))
                assert archive.extractfile(score).read() == b"0.93\n"


def test_download_stays_in_the_directory_and_needs_a_login(lab):
    owner, url = WebClient(lab.port, lab.link.partition("#")[2]), f"/jobs/{lab.trained.id}/files"
    assert [owner.get(f"{url}?path={path}").status for path in ("..", "/tmp", "a%00", "none")] == [400, 400, 400, 404]
    assert WebClient(lab.port).get(url).status in (401, 403)


def test_form_takes_a_part_of_a_gpu_and_pages_fit_each_screen(lab, browser):
    with open_tab(browser, lab.port) as page:
        log_in(page, lab)
        page.goto("/submit")
        page.locator("textarea").fill("sleep 600")
        for label, text in (("GPUs", "0.25"), ("Directory", str(lab.directory)), ("Time limit", "2h")):
            page.get_by_label(label, exact=True).fill(text)
        page.keyboard.press("Control+Enter")
        expect(page.locator("#state")).to_have_text("running")
        expect(page.locator("dt:text-is('GPUs') + dd")).to_have_text("0.25")
    assert [job.gpus for job in lab.jobs() if job.state == "RUNNING"] == [0.25]
    run_command(lab, "sbatch", "--array=1-9", "--gpus=2", "--time=60", "--output=/dev/null", "--wrap=true")
    expected = {
        "/": "no machine may fail", "/usage": "GPU hours", "/gpus": "(0.25 GPU)", "/timetable": "wrap",
        "/nodes/n1": "0.25 of 2 in use", f"/jobs/{lab.trained.id}": "Download results", "/history": NAME,
    }  # fmt: skip
    for size, scheme in (("desk", "light"), ("phone", "dark"), ("desk", "dark"), ("phone", "light")):
        with open_tab(browser, lab.port, size, color_scheme=scheme) as page:
            log_in(page, lab)
            for path, text in expected.items():
                page.goto(path)
                expect(page.locator("main")).to_contain_text(text)
                page.screenshot(path=lab.directory / f"{size}-{scheme}{path.replace('/', '-')}.png", full_page=True)
                assert page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0, path
                assert page.evaluate(CLIPPED) == [], path
                if path == "/timetable":
                    expect(page.locator("td.number").first).to_be_visible()
                if path == "/nodes/n1":
                    expect(page.locator("dt:text-is('Daemon') + dd")).to_have_text("flurmd")

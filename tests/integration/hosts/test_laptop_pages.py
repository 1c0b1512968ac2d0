"""The web UI in Chromium on a laptop, against three joined machines. Screenshots stay in pytest's directory."""

import re

import pytest
from playwright.sync_api import expect

from tests.support.hosts.laptop import USER, needs_firewall
from tests.support.hosts.network import needs_hosts
from tests.support.web.browser import check_layouts, chromium, open_tab
from tests.support.web.laptop_lab import UI_PORT, LaptopLab
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, pytest.mark.timeout(900)]
LONG_NAME = "finetune-llama-with-a-cosine-schedule"
POST_FORM = """(form) => fetch(form.action, {
  method: "POST",
  body: new URLSearchParams([...new FormData(form)].map(([k, v]) => [k, v.replaceAll("\\n", "\\r\\n")])),
})"""
FAIL = """
case $1 in
1|2) echo "CUDA out of memory. Tried to allocate $1.5 GiB" >&2; exit 1;;
3) echo "KeyError: <b>lr</b>" >&2; exit 1;;
esac
"""


@pytest.fixture(scope="module")
def lab():
    with LaptopLab.create() as lab:
        yield lab


def test_port_serves_only_its_user_with_the_link(lab):
    curl = "curl -s --noproxy '*' -o /dev/null -w '%{http_code}'"
    assert lab.laptop.check(f"{curl} http://127.0.0.1:{UI_PORT}/", USER) == "403"
    assert lab.laptop.check(f"{curl} -L -b /dev/null {lab.link}", USER) == "200"
    assert lab.laptop.run(f"{curl} -L -b /dev/null {lab.link}", "bob").stdout == "000"


def test_another_local_website_cannot_post_a_form(lab):
    lab.project.write("site/index.html", f'<form method="post" action="http://127.0.0.1:{UI_PORT}/submit"><button>')
    server = lab.laptop.spawn(
        f"timeout 60 python -m http.server -b 127.0.0.1 -d {lab.project.path}/site", "/dev/null", USER
    )
    lab.wait_for("curl -s --noproxy '*' 127.0.0.1:8000", "form")
    with lab.open("/") as page:
        page.goto("http://127.0.0.1:8000/")
        page.get_by_role("button").click()
        expect(page.locator("body")).to_contain_text("Another website sent this request")
    server.terminate()


def test_typed_script_follows_the_first_line_and_a_double_click_submits_it_once(lab):
    with lab.open("/submit") as page:
        expect(page.locator("textarea")).to_be_focused()
        page.keyboard.type("#SBATCH --time=2h -J clicked\ntrue")
        expect(page.locator("textarea")).to_have_value("#!/bin/bash\n#SBATCH --time=2h -J clicked\ntrue")
        # Both requests reach the server, as when the first answer is slow.
        page.locator("form.submit").evaluate(POST_FORM)
        page.get_by_role("button", name="Submit").dblclick()
        expect(page.locator("#state")).to_have_text("completed")
        assert lab.project.check("flurm squeue -h -t all -n clicked -o %l").split() == ["2:00:00"]
        page.goto("/?q=click")
        page.get_by_role("link", name="Search your history").click()
        expect(page.locator("td.name")).to_have_text(["clicked"])


def test_failures_are_grouped_by_their_last_line_and_retried_once(lab, tmp_path):
    lab.project.write("fail.sh", FAIL)
    job = lab.project.check(f"flurm sweep --parsable -J {LONG_NAME} --grid n=1,2,3,4 sh fail.sh '{{n}}'").strip()
    lab.wait_for(f"flurm show {job}", "1 completed, 3 failed")
    assert "2 after: CUDA out of memory. Tried to allocate ... GiB (tasks 1-2)" in lab.project.check(f"flurm why {job}")
    with lab.open(f"/arrays/{job}") as page:
        causes = ["exited with code 1: CUDA out of memory. Tried to allocate ... GiB (1-2)", re.compile("<b>lr</b>")]
        expect(page.locator("#why-failed dd")).to_have_text(causes)
        page.get_by_role("button", name="Retry 3 failed tasks").click()
        page.get_by_role("link", name=f"array {job}").click()
        expect(page.locator("#retries")).to_contain_text("retries 3 failed tasks")
        expect(page.locator("#retry")).to_have_count(0)
        check_layouts(page, tmp_path, "array")


def test_job_page_has_the_output_of_a_run_on_another_node(lab, tmp_path):
    script = 'if [ -z "$SLURM_RESTART_COUNT" ]; then echo cause; seq 30; sleep 600; fi'
    job = lab.project.submit(f"--retries 1 '{script}'")
    lab.wait_for(f"flurm logs {job}", "cause")
    first = lab.project.check(f"flurm squeue -hj {job} -o %N").strip()
    lab.machines["one"].check(
        f"flurm scontrol update node={first} state=drain reason=test; flurm scontrol requeue {job}"
    )
    lab.machines["one"].check(f"flurm scontrol update job={job} StartTime=now")
    with lab.open(f"/jobs/{job}") as page:
        expect(page.locator("#state")).to_have_text("completed")
        url = page.get_by_role("link", name="Download all its output").first.get_attribute("href")
        assert page.evaluate("(url) => fetch(url).then((reply) => reply.text())", url).startswith("cause\n1\n2\n")
        check_layouts(page, tmp_path, "job")
    lab.machines["one"].check(f"flurm scontrol update node={first} state=resume")


def test_queue_and_schedule_show_every_wait_and_cut_nothing_off(lab, tmp_path):
    lab.machines["one"].check("flurm quota set --user alice gpus=2")
    first = lab.project.submit("-w two --gpus 0.75 --time 3h -J notebook sleep 900")
    lab.project.submit(f"--array 1-5 --gpus 1 --time 30d -J {LONG_NAME} sleep 900")
    lab.project.submit("--begin now+2days --time 1h -J later true")
    waiting = lab.project.submit(f"--dependency afterok:{first} -J evaluate true")
    with lab.open("/") as page:
        expect(page.locator(".jobs")).to_contain_text("GPU or device limit")
        expect(page.locator(".jobs")).to_contain_text("est. start")
        expect(page.locator(".tile").first).to_contain_text("1.75 of 6")
        check_layouts(page, tmp_path, "queue")
        page.goto("/timetable?hours=168")
        expect(page.locator("#unplanned")).to_contain_text("GPU or device limit")
        expect(page.locator("#unplanned td.job")).to_have_text(re.compile(r"_\[3-5]"))
        expect(page.locator("#cut")).to_have_count(0)
        check_layouts(page, tmp_path, "schedule")
        page.goto(f"/jobs/{waiting}")
        expect(page.locator("dt:text-is('Expected start') + dd")).to_have_text("unknown")
        check_layouts(page, tmp_path, "waiting")
        page.get_by_role("link", name=f"job {first}").click()
        page.get_by_role("link", name="two", exact=True).click()
        assert len(set(re.findall(r"([\d.]+) of 2\b", page.locator("main").inner_text()))) == 1
        check_layouts(page, tmp_path, "node")
    lab.machines["one"].check("flurm scancel -u alice")


def test_pages_tell_the_truth_while_machines_lose_power(lab, tmp_path):
    """This comes last, because it leaves one machine."""
    machines, desk = lab.machines, lab.network.add("desk")
    machines["one"].check("flurm config set http_host=0.0.0.0")
    for name in ("one", "two", "three"):
        machines[name].check("flurm stop && flurm start")
        machines.wait_for_voters(name, *machines.hosts)
    with (
        chromium(desk, "bob", lab.browser) as browser,
        open_tab(browser, 9090, address="10.0.0.1") as direct,
        lab.open("/") as page,
    ):
        direct.goto("/")
        expect(direct.locator("#failover")).to_contain_text("3 of 3 controllers are working")
        expect(direct.locator("#live")).to_have_text("live")
        machines["one"].power_off()
        expect(direct.locator("#stale")).to_be_visible(timeout=15_000)
        expect(direct.locator("#live")).to_have_text("not live")
        assert [link.get_attribute("href") for link in direct.locator("#stale a").all()] == [
            "http://10.0.0.3:9090/",
            "http://10.0.0.2:9090/",
        ]
        check_layouts(direct, tmp_path, "stale")

        expect(page.locator("#failover")).to_contain_text("2 of 3 controllers are working")
        expect(page.locator("#live")).to_have_text("live")
        page.reload()
        serving = re.search(r"on (two|three)", page.locator("footer").inner_text())[1]
        machines["three" if serving == "two" else "two"].power_off()
        expect(page.locator("#outage")).to_contain_text("The majority of the controllers is lost", timeout=15_000)
        expect(page.locator("#failover")).to_contain_text("the majority is lost")
        expect(page.locator("#live")).to_have_text("not live")
        check_layouts(page, tmp_path, "majority")

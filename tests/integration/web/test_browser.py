"""Tests of everyday web UI tasks in Chromium, with a real controller and node."""

import http.server
import os
import re
import threading

import pytest
from playwright.sync_api import expect

from flurm.core.records.tables import put_job
from protocol.constants import JobState
from tests.support.faults.daemons import BASE_STATE_MASK, Daemons
from tests.support.web.browser import chromium, open_tab
from tests.support.web.harness import MARKUP, make_busy_site, make_site, token_of
from tests.thorough import thorough_only


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@pytest.fixture(scope="module")
def cluster():
    with Daemons() as cluster:
        cluster.wait_for_node()
        yield cluster


@pytest.fixture(scope="module")
def login_link(cluster):
    return cluster.run("login").stdout.strip().replace("localhost", "127.0.0.1")


@pytest.fixture
def page(browser, cluster, login_link):
    """Yield a logged-in page whose live updates are connected."""
    with open_tab(browser, cluster.http_port) as page:
        page.goto(login_link, wait_until="commit")
        expect(page.locator("#live")).to_have_text("live")
        yield page


def job_name_cells(page):
    return page.locator("td.name")


pytestmark = thorough_only


def test_submit_follow_and_cancel_without_reload(page, cluster, tmp_path):
    assert "#" not in page.url
    os.mkfifo(tmp_path / "go")
    (script := tmp_path / "train.sh").write_text("#!/bin/sh\nseq 300\ncat go\nexec sleep 600\n", "utf-8-sig")
    page.get_by_role("link", name="New job").click()
    page.get_by_label("Open a file").set_input_files(script)
    expect(page.get_by_label("Name", exact=True)).to_have_value("train.sh")
    page.get_by_label("Directory").fill(str(tmp_path))
    page.get_by_label("Memory per node").fill("lots")
    page.get_by_role("button", name="Submit").click()
    expect(page.get_by_role("alert")).to_contain_text("--mem")
    page.get_by_label("Memory per node").fill("200M")
    page.keyboard.press("Control+Enter")

    expect(page.locator("#tail")).to_contain_text("300")
    job_id = int(page.url.rpartition("/")[2])
    page.evaluate("window.isTheSame = true")
    (tmp_path / "go").write_text("<b>epoch 1</b>\n")
    expect(page.locator("#tail")).to_contain_text("<b>epoch 1</b>")
    assert page.locator("#tail").evaluate(
        "(it) => it.scrollTop > 0 && it.scrollHeight - it.scrollTop - it.clientHeight < 9"
    )
    expect(page.get_by_role("img", name="Memory over time")).to_be_visible()
    expect(page).to_have_title(re.compile("^Running: train.sh"))
    assert page.evaluate("window.isTheSame")

    page.get_by_role("button", name="Cancel").click()
    expect(page.locator("#state")).to_have_text("cancelled")
    assert cluster.client.jobs()[job_id].job_state & BASE_STATE_MASK == JobState.CANCELLED


def test_keyboard_filter_select_and_release_while_list_updates(page, cluster):
    ids = {name: cluster.client.submit("true", name=name, priority=0) for name in ("pear-1", "plum", "pear-2")}
    expect(job_name_cells(page).filter(has_text="plum")).to_be_visible()
    page.keyboard.press("/")
    page.keyboard.type("pear")
    expect(job_name_cells(page)).to_have_text(["pear-1", "pear-2"])
    assert page.url.endswith("/?q=pear")
    for key in ("Escape", "j", "j", "x"):
        page.keyboard.press(key)

    cluster.client.submit("true", name="pear-0", begin_time=1 << 31)
    expect(job_name_cells(page)).to_have_text(["pear-0", "pear-1", "pear-2"])
    expect(page.get_by_role("link", name=str(ids["pear-2"]), exact=True)).to_be_focused()
    assert page.locator("[name=job]:checked").get_attribute("value") == str(ids["pear-2"])
    page.get_by_role("button", name="Release").press("Enter")
    expect(job_name_cells(page)).to_have_text(["pear-0", "pear-1"])
    expect(page.get_by_role("searchbox")).to_have_value("pear")

    page.get_by_role("link", name="Name", exact=True).click()
    page.locator("[aria-sort=ascending] a").click()
    expect(job_name_cells(page)).to_have_text(["pear-1", "pear-0"])
    page.wait_for_load_state()
    page.keyboard.press("?")
    expect(page.get_by_role("dialog")).to_be_visible()
    for key in ("Escape", "g", "n"):
        page.keyboard.press(key)
    expect(page).to_have_title(re.compile("^Nodes"))


def test_page_shows_connection_loss_and_reconnects(page, cluster):
    cluster.kill_controller()
    expect(page.locator("#live")).to_have_text("not live")
    cluster.start()
    cluster.client.submit("true", name="afterwards", priority=0)
    expect(job_name_cells(page).filter(has_text="afterwards")).to_be_visible()
    expect(page.get_by_role("button", name="Log out")).to_be_visible()


def test_form_from_another_port_cannot_cancel_job(page, cluster):
    job_id = cluster.client.submit("true", priority=0)
    form = f"""<form method=post action="http://127.0.0.1:{cluster.http_port}/jobs">
        <input name=job value={job_id}><button name=action value=cancel>Win</button></form>"""

    class CrossOriginHandler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n" + form.encode())

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), CrossOriginHandler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        page.goto(f"http://127.0.0.1:{server.server_port}/")
        server.shutdown()
    page.get_by_role("button").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Form rejected because it was sent from another site")
    assert cluster.client.jobs()[job_id].job_state == JobState.PENDING


def test_ui_works_on_phone_without_javascript(browser, cluster, login_link):
    with open_tab(browser, cluster.http_port, "phone", java_script_enabled=False) as page:
        page.goto("/submit")
        page.get_by_role("main").get_by_role("link", name="Log in").click()
        page.get_by_label("Or paste the link").fill(login_link)
        page.get_by_role("button", name="Log in").click()
        page.get_by_label("Script", exact=True).fill("#SBATCH --hold -J plain\ntrue")
        page.get_by_role("button", name="Submit").click()
        expect(page.locator("#why")).to_contain_text("is held")
        page.goto("/")
        page.get_by_role("searchbox").fill("plain")
        page.get_by_role("button", name="Filter").click()
        expect(job_name_cells(page)).to_have_text(["plain"])
        page.get_by_role("checkbox", name="Job").check()
        page.get_by_role("button", name="Cancel").click()
        expect(page.get_by_text("No jobs match")).to_be_visible()


def test_live_updated_list_equals_reloaded_list(browser, fresh_web_ui):
    fresh_web_ui.show(site := make_site())
    with open_tab(browser, fresh_web_ui.port) as page:
        page.goto("/?state=all&sort=-priority")
        changes = [
            lambda: [site.submit(name=f"{MARKUP}{number}", time_limit_min=5) for number in range(6)],
            site.schedule,
            lambda: [site.end(job_id) for job_id in list(site.cluster.active)],
            lambda: setattr(site, "cluster", put_job(site.cluster, site.job(5).with_(priority=1 << 32))),
            lambda: setattr(site, "cluster", make_site().cluster),
        ]
        for change in changes:
            change()
            fresh_web_ui.show(site)
            page.wait_for_function(_IS_CURRENT, polling=200)
        assert page.locator("main img").count() == 0


_IS_CURRENT = """() => {
  const plain = (page) => page.querySelector("main").innerHTML
    .replace(/\\s+|data-ticks="\\d+">[\\d:]+|"form-id" value="[^"]*"/g, "");
  const asked = new XMLHttpRequest();
  asked.open("GET", location.href, false);
  asked.send();
  return plain(new DOMParser().parseFromString(asked.response, "text/html")) === plain(document);
}"""


@pytest.mark.parametrize("size", ["phone", "tablet"])
def test_long_job_names_cause_no_horizontal_overflow(browser, fresh_web_ui, size):
    site = make_busy_site()
    job_id = site.submit(partition="batch", name="w" * 1000, account="w" * 200, comment="w" * 1000)
    fresh_web_ui.show(site)
    paths = "/ /nodes /nodes/gpu1 /partitions /reservations /timetable /usage /tree /submit /history /login"
    with open_tab(browser, fresh_web_ui.port, size) as page:
        page.goto(f"/login#{token_of(fresh_web_ui.env, 'root')}", wait_until="commit")
        expect(page.locator("#live")).to_have_text("live")
        for path in (*paths.split(), f"/jobs/{job_id}"):
            page.goto(path)
            assert page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0, path

"""Tests of each administrative action in Chromium, refused and then allowed, on a follower of three controllers."""

import contextlib
import re

import pytest
from playwright.sync_api import expect

from flurm.core.records.enums import NodeFlag
from flurm.core.records.registry import CPU
from tests.support.waiting import wait_until
from tests.support.web.administration import (
    ADMINISTRATOR,
    COORDINATOR,
    MEMBER,
    OPERATOR,
    AdminSite,
    controllers_led_by_c2,
)
from tests.support.web.browser import chromium, open_tab
from tests.thorough import thorough_only

pytestmark = [thorough_only, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def controllers(tmp_path_factory):
    with controllers_led_by_c2(tmp_path_factory.mktemp("admin")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def site(controllers):
    return AdminSite(controllers.controllers["c1"])


@pytest.fixture(scope="module")
def tabs(site):
    """Yield a logged-in page for each role. The coordinator uses a phone without JavaScript."""
    with chromium() as browser, contextlib.ExitStack() as stack:
        pages = {}
        for name in (ADMINISTRATOR, OPERATOR, COORDINATOR, MEMBER):
            options = {"size": "phone", "java_script_enabled": False} if name == COORDINATOR else {}
            page = pages[name] = stack.enter_context(open_tab(browser, site.port, **options))
            cookie, _, value = site.log_in(name).cookie.partition("=")
            page.context.add_cookies([{"name": cookie, "value": value, "url": f"http://127.0.0.1:{site.port}"}])
        yield pages


def submit(page, values: dict[str, str]) -> None:
    for label, text in values.items():
        page.get_by_label(label, exact=True).fill(text)
    with page.expect_navigation():
        page.locator("form.admin button").click()


def table_row(page, name: str):
    return page.locator("tbody tr").filter(has=page.locator("td:first-child", has_text=name))


@pytest.fixture
def perform(site, tabs):
    """Return a function that follows a link to a form, and submits the form as two users."""

    def managed_state():
        cluster = site.cluster
        return cluster.registry, cluster.reservations, [node.reason for node in cluster.nodes.values()]

    def perform(scope, link: str, *, refused: str, **values: str) -> None:
        page, other = getattr(scope, "page", scope), tabs[refused]
        with page.expect_navigation():
            scope.get_by_role("link", name=link, exact=True).click()
        before = managed_state()
        other.goto(page.url)
        expect(other.locator("#refusal")).to_contain_text("may do this")
        assert other.locator("form.admin button").count() == 0
        other.locator("form.admin").evaluate("(form) => form.append(document.createElement('button'))")
        submit(other, values)
        expect(other.get_by_role("alert")).to_contain_text("Permission denied")
        assert managed_state() == before

        user = page.locator("body").get_attribute("data-user")
        logged = site.transactions_by(user)
        submit(page, values)
        assert "/admin/" not in page.url, page.get_by_role("alert").inner_text()
        assert managed_state() != before
        if site.cluster.registry != before[0]:
            wait_until(lambda: site.transactions_by(user) > logged)

    return perform


def test_administrator_but_not_operator_drains_and_resumes_nodes(site, tabs, perform):
    def drained() -> set[str]:
        return {name for name, node in site.cluster.nodes.items() if node.flags & NodeFlag.DRAIN}

    (page := tabs[ADMINISTRATOR]).goto("/nodes")
    perform(page, "Drain nodes", refused=OPERATOR, Nodes="n[1-2]", Reason="<b>new</b> disk")
    assert drained() == {"n1", "n2"}
    page.goto("/nodes/n1")
    expect(page.locator("#why")).to_contain_text("<b>new</b> disk")
    perform(page, "Resume", refused=OPERATOR)
    assert drained() == {"n2"} and page.url.endswith("/nodes/n1")
    wait_until(lambda: site.audit("n1")[1:] == [(ADMINISTRATOR, "update node")] * 2)


def test_operator_but_not_its_user_manages_a_reservation(site, tabs, perform):
    (page := tabs[OPERATOR]).goto("/reservations")
    values = {"StartTime": "now+1day", "Duration": "60", "Nodes": "n3", "Users": MEMBER, "Flags": "maint,daily"}
    perform(page, "New reservation", refused=MEMBER, Name="course #1", **values)
    perform(page, "Change", refused=MEMBER, Nodes="n[3-4]", Duration="2:00:00", Flags="MAINT")
    stored = site.cluster.reservations["course #1"]
    assert (stored.nodes, stored.end_s - stored.start_s, stored.flags) == (("n3", "n4"), 7200, ("MAINT", "SPEC_NODES"))
    perform(page, "Delete", refused=MEMBER)
    expect(page.get_by_text("No reservations")).to_be_visible()
    expected = [(OPERATOR, f"{verb} reservation") for verb in ("create", "update", "delete")]
    wait_until(lambda: site.audit("course #1") == expected)


def test_operator_but_not_coordinator_manages_top_level_accounts(site, tabs, perform):
    (page := tabs[OPERATOR]).goto("/accounts")
    perform(page, "New account", refused=COORDINATOR, Name="physics", Description="dark matter", GrpTRES="cpu=8")
    expect(table_row(page, "physics")).to_contain_text("GrpTRES cpu=8")
    perform(table_row(page, "physics"), "Delete", refused=COORDINATOR)
    assert site.cluster.registry.accounts["physics"].deleted
    perform(table_row(page, "lab"), "Change", refused=COORDINATOR, FairShare="50")
    expect(table_row(page, "lab")).to_contain_text("FairShare 50")


def test_coordinator_but_not_member_manages_users_and_their_limits(site, tabs, perform):
    (page := tabs[COORDINATOR]).goto("/accounts?account=lab")
    perform(page, "Add users", refused=MEMBER, Users="lp, mail", MaxJobs="3")
    expect(table_row(page, "mail")).to_contain_text("MaxJobs 3")
    perform(table_row(page, MEMBER), "Change", refused=MEMBER, MaxJobs="2", GrpTRES="cpu=4,mem=1G")
    perform(table_row(page, MEMBER), "Change", refused=MEMBER, MaxJobs="", GrpTRES="cpu=4")
    limits = site.association("lab", MEMBER).limits
    assert "max_jobs" not in limits and limits["grp_tres"] == {CPU: 4}
    perform(table_row(page, "mail"), "Remove", refused=MEMBER)
    assert site.association("lab", "lp") and not site.association("lab", "mail")


def test_coordinator_but_not_member_manages_subaccounts(site, tabs, perform):
    (page := tabs[COORDINATOR]).goto("/accounts?account=lab")
    perform(page, "New subaccount", refused=MEMBER, Name="optics")
    assert site.association("optics").parent == "lab"
    page.get_by_role("link", name="optics").click()
    perform(page, "Delete", refused=MEMBER)
    assert not site.association("optics")


def test_operator_but_not_coordinator_of_another_account_sets_coordinators_and_defaults(site, tabs, perform):
    site.sacctmgr("add account guests", "add user news account=staff", "add user news account=guests")
    (page := tabs[OPERATOR]).goto("/accounts?account=guests")
    perform(table_row(page, "news"), "Make default", refused=COORDINATOR)
    assert site.cluster.registry.users["news"].default_accounts == {"three": "guests"}
    perform(page, "Add coordinators", refused=MEMBER, Users="news")
    assert site.cluster.registry.users["news"].coordinates == ("guests",)
    perform(page.locator("#account"), "Remove", refused=COORDINATOR)
    assert site.cluster.registry.users["news"].coordinates == ()


def test_administrator_but_not_operator_manages_qos(tabs, perform):
    (page := tabs[ADMINISTRATOR]).goto("/qos")
    perform(page, "New QOS", refused=OPERATOR, Name="short", MaxWallDurationPerJob="30", Flags="DenyOnLimit")
    perform(table_row(page, "short"), "Change", refused=OPERATOR, MaxJobsPerUser="4", Flags="")
    expect(table_row(page, "short")).to_contain_text("MaxWallDurationPerJob 00:30:00 MaxJobsPerUser 4")
    expect(table_row(page, "short")).not_to_contain_text("DenyOnLimit")
    perform(table_row(page, "short"), "Delete", refused=OPERATOR)
    expect(table_row(page, "short")).to_have_count(0)


def test_operator_but_not_member_sees_roles_and_lag(controllers, tabs):
    tabs[MEMBER].goto("/controllers")
    expect(tabs[MEMBER].get_by_role("main")).to_have_text(
        "Controllers Only operators can see the controllers of this cluster."
    )
    (page := tabs[OPERATOR]).goto("/controllers")
    rows = ("c1 follower 0", "c2 leader 0", "c3 follower 0")
    expect(page.locator("tbody tr")).to_have_text([re.compile(row.replace(" ", r"\s+")) for row in rows])
    controllers.controllers["c3"].stop()
    expect(table_row(page, "c3")).to_contain_text("not responding")
    controllers.start_again("c3")
    expect(table_row(page, "c3")).not_to_contain_text("not responding")

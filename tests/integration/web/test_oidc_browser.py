"""Chromium logs in over HTTPS through a real OpenID provider."""

import contextlib
import json
import subprocess
import sys
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.support.ports import free_ports
from tests.support.waiting import wait_until
from tests.support.web.browser import TIMEOUT_MS, chromium
from tests.support.web.https import SiteCertificate
from tests.support.web.oidc import SECRET, USERS, controller_with_provider, real_provider
from tests.thorough import thorough_only

pytestmark = thorough_only


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    directory, (port,) = tmp_path_factory.mktemp("oidc"), free_ports(1)
    site = SiteCertificate(directory)
    with (
        controller_with_provider(directory, f"https://127.0.0.1:{port}", site) as application,
        real_provider(port, site, f"https://localhost:{application.config.http_port}/login/oidc/callback"),
    ):
        yield application.config


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@pytest.fixture
def page(browser, config):
    """Yield a page at the provider's login form. The two host names differ, so SameSite rules apply."""
    with contextlib.closing(browser.new_context(ignore_https_errors=True)) as context:
        context.set_default_timeout(TIMEOUT_MS)
        page = context.new_page()
        page.goto(f"http://localhost:{config.http_port}/login?back=/nodes")
        page.get_by_role("link", name="Log in with single sign-on").click()
        page.locator("[name=password]").fill("any")
        yield page


def sign_in(page, email):
    page.locator("[name=login]").fill(email)
    page.get_by_role("button", name="Sign-in").click()
    page.get_by_role("button", name="Continue").click()


def expect_refusal(page, reason):
    expect(page.get_by_role("alert")).to_contain_text(reason)
    page.get_by_role("link", name="Nodes").click()
    expect(page.locator("body")).to_have_attribute("data-user", "")


def audited_logins(config):
    output = subprocess.check_output(
        [sys.executable, "-m", "flurm.cli.main", "audit", "--config", config.source, "--json"]
    )
    return [entry for entry in json.loads(output) if entry["action"] == "log in"]


def test_login_is_audited_and_logout_revokes_it(page, config):
    sign_in(page, "alice@example.org")
    expect(page.locator("body")).to_have_attribute("data-user", "alice")
    expect(page.locator("#live")).to_have_text("live")
    assert page.url == f"https://localhost:{config.http_port}/nodes"
    (cookie,) = page.context.cookies(page.url)
    assert (cookie["secure"], cookie["httpOnly"]) == (True, True)
    (entry,) = wait_until(lambda: audited_logins(config), 60)
    assert (entry["uid"], entry["origin"]) == (USERS["alice"], "127.0.0.1")
    assert entry["details"] == f"issuer={config.oidc_issuer} subject=alice@example.org"

    page.get_by_role("button", name="Log out").click()
    expect(page.locator("body")).to_have_attribute("data-user", "")
    assert page.context.cookies(page.url) == []
    page.context.add_cookies([cookie])
    page.reload()
    expect(page.locator("body")).to_have_attribute("data-user", "")


@pytest.mark.parametrize(
    ("email", "reason"),
    [
        ("root@example.org", "system account"),
        ("bob@example.org", "not verified"),
        ("alice@example.com", "not in a domain"),
    ],
)
def test_user_of_the_provider_is_refused(page, email, reason):
    sign_in(page, email)
    expect_refusal(page, reason)


def test_login_cancelled_at_the_provider(page):
    page.get_by_role("link", name="Cancel").click()
    expect_refusal(page, "access_denied")


def test_provider_refuses_a_wrong_client_secret(page, config):
    secret = Path(config.oidc_client_secret_file)
    secret.write_text("wrong")
    try:
        sign_in(page, "alice@example.org")
        expect_refusal(page, "did not confirm")
    finally:
        secret.write_text(SECRET)


def test_provider_with_an_untrusted_certificate_is_refused(page, monkeypatch):
    monkeypatch.delenv("SSL_CERT_FILE")
    sign_in(page, "alice@example.org")
    expect_refusal(page, "did not confirm")

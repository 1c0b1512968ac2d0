"""Helpers that drive the host's Chromium in headless mode."""

import contextlib
import shutil
from collections.abc import Iterator

import pytest

VIEWPORTS = {"phone": (390, 780), "tablet": (820, 1080), "desk": (1280, 800)}
TIMEOUT_MS = 60_000
_CHROMIUM_FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"]


@contextlib.contextmanager
def chromium() -> Iterator:
    """Launch Chromium and yield the browser. Skip the test if it is not installed."""
    path = shutil.which("chromium") or shutil.which("chromium-browser")
    if path is None:
        pytest.skip("chromium is not installed: .ci/setup-debian")
    from playwright.sync_api import expect, sync_playwright

    expect.set_options(timeout=TIMEOUT_MS)
    with (
        sync_playwright() as driver,
        contextlib.closing(driver.chromium.launch(executable_path=path, args=_CHROMIUM_FLAGS)) as browser,
    ):
        yield browser


@contextlib.contextmanager
def open_tab(browser, port: int, size: str = "desk", **options) -> Iterator:
    """Yield a page in a fresh browser context that accepts all dialogs.

    On exit, assert that no script failed and that nothing was requested from another host.
    """
    (width, height), origin, errors = VIEWPORTS[size], f"http://127.0.0.1:{port}", []
    context = browser.new_context(base_url=origin, viewport={"width": width, "height": height}, **options)
    with contextlib.closing(context):
        context.set_default_timeout(TIMEOUT_MS)
        page = context.new_page()
        page.on("dialog", lambda dialog: dialog.accept())
        page.on("pageerror", errors.append)
        page.on("console", lambda message: "Content Security Policy" in message.text and errors.append(message.text))
        page.on("request", lambda request: request.url.startswith("http://127.0.0.1:") or errors.append(request.url))
        yield page
    assert errors == []

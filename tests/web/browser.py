"""The machine's Chromium, without a screen."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator

import pytest

SIZES = {"phone": (390, 780), "tablet": (820, 1080), "desk": (1280, 800)}
PATIENCE_MS = 60_000
_QUIET = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"]


@contextlib.contextmanager
def chromium() -> Iterator:
    path = shutil.which("chromium") or shutil.which("chromium-browser")
    if path is None:
        pytest.skip("chromium is not installed: .ci/setup-debian")
    from playwright.sync_api import expect, sync_playwright

    expect.set_options(timeout=PATIENCE_MS)
    with (
        sync_playwright() as driver,
        contextlib.closing(driver.chromium.launch(executable_path=path, args=_QUIET)) as it,
    ):
        yield it


@contextlib.contextmanager
def tab(browser, port: int, size: str = "desk", **options) -> Iterator:
    """Of a browser of its own, which says yes to questions. No script may fail, and nothing come from elsewhere."""
    (width, height), origin, faults = SIZES[size], f"http://127.0.0.1:{port}", []
    context = browser.new_context(base_url=origin, viewport={"width": width, "height": height}, **options)
    with contextlib.closing(context):
        context.set_default_timeout(PATIENCE_MS)
        page = context.new_page()
        page.on("dialog", lambda dialog: dialog.accept())
        page.on("pageerror", faults.append)
        page.on("console", lambda message: "Content Security Policy" in message.text and faults.append(message.text))
        page.on("request", lambda request: request.url.startswith("http://127.0.0.1:") or faults.append(request.url))
        yield page
    assert faults == []

"""Helpers that drive the host's Chromium in headless mode."""

import contextlib
import shlex
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

VIEWPORTS = {"phone": (390, 780), "tablet": (820, 1080), "desk": (1280, 800)}
TIMEOUT_MS = 60_000
_CHROMIUM_FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"]


@contextlib.contextmanager
def chromium(host=None, user: str = "", beside=None) -> Iterator:
    """Launch Chromium and yield the browser. Skip the test if it is not installed.

    It can run as a user of a `Host`. A thread has one driver, so a second browser must name the first as `beside`.
    """
    path = shutil.which("chromium") or shutil.which("chromium-browser")
    if path is None:
        pytest.skip("chromium is not installed: .ci/setup-debian")
    from playwright.sync_api import expect, sync_playwright

    expect.set_options(timeout=TIMEOUT_MS)
    with contextlib.ExitStack() as stack:
        launcher = beside.browser_type if beside else stack.enter_context(sync_playwright()).chromium
        if host is not None:
            argv = host.argv(f'exec {path} "$@" --user-data-dir=$(mktemp -d -p ~) --no-proxy-server', user)
            path = Path(stack.enter_context(tempfile.TemporaryDirectory()), "chromium")
            path.write_text(f'#!/bin/sh\nexec {shlex.join(argv)} chromium "$@"\n')
            path.chmod(0o700)
        yield stack.enter_context(contextlib.closing(launcher.launch(executable_path=path, args=_CHROMIUM_FLAGS)))


@contextlib.contextmanager
def open_tab(browser, port: int, size: str = "desk", address: str = "127.0.0.1", **options) -> Iterator:
    """Yield a page in a fresh browser context that accepts all dialogs.

    On exit, assert that no script failed and that nothing was requested from another host.
    """
    (width, height), origin, errors = VIEWPORTS[size], f"http://{address}:{port}", []
    context = browser.new_context(base_url=origin, viewport={"width": width, "height": height}, **options)
    with contextlib.closing(context):
        context.set_default_timeout(TIMEOUT_MS)
        page = context.new_page()
        page.on("dialog", lambda dialog: dialog.accept())
        page.on("pageerror", errors.append)
        page.on("console", lambda message: "Content Security Policy" in message.text and errors.append(message.text))
        page.on("request", lambda request: request.url.startswith(f"http://{address}:") or errors.append(request.url))
        yield page
    assert errors == []


CUT_OFF = """() => [...document.querySelectorAll("main :is(td, td *, h1, dd, figcaption, button, a)")].filter((it) => {
  const card = it.closest(".card:not(.scrolls)"), right = it.getBoundingClientRect().right;
  if (!it.checkVisibility() || it.closest(".scrolls, .lane, .unseen, svg")) return false;
  const isClipped = it.scrollWidth > it.clientWidth + 1 && getComputedStyle(it).overflowX !== "visible";
  return isClipped || right > Math.min(innerWidth, card?.getBoundingClientRect().right ?? innerWidth) + 1;
}).map((it) => it.outerHTML)"""


def check_layouts(page, directory: Path, name: str) -> None:
    """Assert that nothing on the page is cut off on a desk or a phone, and take screenshots in both themes."""
    for size in ("phone", "desk"):
        page.set_viewport_size(dict(zip(("width", "height"), VIEWPORTS[size], strict=True)))
        for scheme in ("dark", "light"):
            page.emulate_media(color_scheme=scheme)
            page.screenshot(path=directory / f"{name}-{size}-{scheme}.png", full_page=True)
        assert page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0, (name, size)
        assert page.evaluate(CUT_OFF) == [], (name, size)

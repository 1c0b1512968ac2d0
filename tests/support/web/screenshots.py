"""Regenerate the screenshots in docs/images: `python -m tests.support.web.screenshots`.

Needs Chromium and pngquant.
"""

import subprocess
import tempfile
from pathlib import Path

from tests.support.controller.in_process import running_controller
from tests.support.faults.daemons import Daemons
from tests.support.web.browser import chromium, open_tab
from tests.support.web.harness import WebHarness, make_gpu_lab, token_of

IMAGES = Path(__file__).parents[3] / "docs" / "images"
SCRIPT = """\
#!/usr/bin/env python3
#SBATCH --job-name=train --cpus-per-task=2 --mem=512M --time=10
import time
held = []
for epoch in range(1, 600):
    held.append(bytes(1) * (9 << 20) if epoch < 32 else b"")
    until = time.time() + (0.2 if epoch % 12 < 3 else 0.9)
    while time.time() < until:
        pass
    time.sleep(0.3)
    print(f"epoch {epoch:3}  loss {2.3 * epoch**-0.6:.4f}  accuracy {1 - 0.8 * epoch**-0.7:.3f}", flush=True)
"""


def take_screenshot(browser, port: int, token: str, size: str, scheme: str, path: str) -> None:
    with open_tab(browser, port, size, color_scheme=scheme) as page:
        page.goto(f"/login?back={path}#{token}", wait_until="commit")
        page.wait_for_selector("#live.good")
        (IMAGES / f"web-{size}-{scheme}.png").write_bytes(
            subprocess.run(
                ["pngquant", "--nofs", "--speed=1", "160"], input=page.screenshot(), capture_output=True, check=True
            ).stdout
        )


def main() -> None:
    with chromium() as browser, tempfile.TemporaryDirectory(prefix="run-") as directory:
        with running_controller(Path(directory)) as controller:
            web_ui = WebHarness(controller)
            web_ui.show(make_gpu_lab())
            take_screenshot(browser, web_ui.port, token_of(web_ui.env, "root"), "desk", "light", "/gpus")
            web_ui.servers.stop()
        with Daemons(cluster_name="aurora") as cluster, open_tab(browser, cluster.http_port) as page:
            token = cluster.run("login").stdout.strip().partition("#")[2]
            page.goto(f"/login?back=/submit#{token}", wait_until="commit")
            page.get_by_label("Script", exact=True).fill(SCRIPT)
            page.get_by_label("Directory").fill(directory)
            page.get_by_role("button", name="Submit").click()
            page.locator("#tail", has_text="epoch  40").wait_for(timeout=120_000)
            take_screenshot(browser, cluster.http_port, token, "desk", "dark", "/jobs/1")


if __name__ == "__main__":
    main()

"""`flurm ui`: open the web UI through the gateway."""

import asyncio
import contextlib
import os
import sys
import webbrowser
from functools import partial
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.cli.jobs.forward import LOCAL_PORT
from flurm.client import caller, job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.named_jobs import find_job
from flurm.client.tunnels import forwarding, guarded_port, web_ui, websocket
from flurm.util.threads import background_thread
from protocol.gateway import UI_PATH

DEFAULT_PORT = 9091


@click.command("ui")
@config_option
@click.option("--port", type=LOCAL_PORT, metavar="N", help=f"The local port (default: {DEFAULT_PORT}, if it is free).")
@click.option("--no-browser", is_flag=True, help="Only print the link.")
@click.argument("job", required=False)
def command(config_path: Path | None, port: int | None, no_browser: bool, job: str | None) -> None:
    """Open the web UI in your browser, logged in, and serve it until you press Ctrl-C.

    The pages come through the gateway of any controller that works, so this also works on a laptop. With JOB, the page
    of that job or array opens.

    \b
    Examples:
      flurm ui
      flurm ui 12
    """
    caller.prepare_long_wait()
    with (
        job_commands.connect(config_path) as controller,
        forwarding.listen(DEFAULT_PORT if port is None else port, may_differ=port is None) as listener,
    ):
        path, gateway = _page_of(find_job(job, controller), controller) if job else "/", controller.gateway()
        websocket.probe_path(gateway, UI_PATH, "the web UI")
        guard = guarded_port.RequestGuard(listener.getsockname()[1])
        click.echo(link := guard.link(path))
        job_commands.print_notice("serving the web UI; press Ctrl-C to stop")
        if not no_browser:
            _open_browser(link)
        with contextlib.suppress(KeyboardInterrupt):
            asyncio.run(guarded_port.serve(listener, guard, partial(web_ui.relay, gateway), job_commands.print_notice))


def _page_of(name: str, controller: ControllerClient) -> str:
    """Return the path of a job's or array's page. Raises CommandError or RpcError."""
    records = job_monitor.fetch_with_history(name, controller)
    first = records[0]
    if first.array_job_id and (len(records) > 1 or "_" not in name):
        return f"/arrays/{first.array_job_id}"
    return f"/jobs/{name if first.array_job_id else jobs.format_job_id(first)}"


def _open_browser(url: str) -> None:
    """Open a URL in the background, unless only a browser that would take over the terminal could show it."""
    if sys.platform != "linux" or any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER"))):
        background_thread("opens the browser", lambda: webbrowser.open(url)).start()

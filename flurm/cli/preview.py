"""`--preview`: replay the cluster's own history under the current and the proposed settings.

The replay runs in the client, on what the controller shows to the caller (`flurm.simulation.workload.live`). Commands
import this module only for a preview, because it loads the scheduler.
"""

import os
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import fmean

import click
from msgspec.structs import replace

from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.bridge import quotas
from flurm.cli import job_commands
from flurm.cli.common import format_table, read_config
from flurm.cli.debug.workload import NOT_MODELLED, echo_note, fetch_site, load_policies, progress_bar
from flurm.client.accounting.connection import open_accounting
from flurm.config import Config, ConfigError
from flurm.config.accounting import accounting_backend, tracked_tres
from flurm.config.load import reload_with
from flurm.config.managed.cache import read_cache
from flurm.core.apply import apply
from flurm.core.effects import Rejected
from flurm.simulation.workload import live, metrics
from flurm.simulation.workload.metrics import ReplayResult, format_duration
from flurm.simulation.workload.replay import replay_workload
from flurm.simulation.workload.site import Site, build_cluster
from flurm.simulation.workload.traces import TraceJob
from flurm.slurm.name_service import uid_of
from protocol.quotas import QuotaRequest

_PRIVATE_INPUTS = ("accounts", "jobs", "users")


def preview_config(config_path: Path | None, period_s: int, current_text: str, proposed_text: str) -> None:
    """Compare two texts of the cluster configuration on the jobs of the last `period_s` seconds."""
    config = read_config(config_path)
    current, proposed = (_load_text(config, text) for text in (current_text, proposed_text))
    _preview(config_path, current, period_s, lambda site: site._replace(config=proposed))


def preview_quota(config_path: Path | None, period_s: int, request: QuotaRequest) -> None:
    """Compare the jobs of the last `period_s` seconds with and without a change of a quota."""
    _preview(config_path, read_config(config_path), period_s, lambda site: _with_quota(site, request))


def _with_quota(site: Site, request: QuotaRequest) -> Site:
    """Apply a change of a quota to a copy of the cluster, by the controller's rules."""
    cluster = build_cluster(site, now_s := int(time.time()))
    reply: object = (command := quotas.build_command(cluster, request, 0, now_s, uid_of))
    if not isinstance(command, Rejected):
        cluster, reply, _ = apply(cluster, command)
    if isinstance(reply, Rejected):
        raise click.ClickException(reply.text or reply.code.value)
    return site._replace(registry=cluster.registry)


def _load_text(config: Config, text: str) -> Config:
    """Load this host's configuration with other cluster settings."""
    try:
        return reload_with(config, replace(read_cache(config.state_dir), text=text))
    except ConfigError as error:
        raise click.ClickException(str(error)) from error


def _preview(config_path: Path | None, config: Config, period_s: int, change: Callable[[Site], Site]) -> None:
    """Replay the last `period_s` seconds on the cluster as it is and as `change` returns it, and print both results."""
    if accounting_backend(config) == "nobody":
        raise click.ClickException("--preview needs the job history, but accounting is disabled on this cluster")
    since_s = max(1, int(time.time()) - period_s)
    with job_commands.connect(config_path) as controller:
        current = fetch_site(controller, config)
        with open_accounting("flurm", controller) as session:
            trace, unstarted = live.fetch_history(session, since_s)
    proposed, since = change(current), time.strftime("%Y-%m-%d %H:%M", time.localtime(since_s))
    if hidden := _hidden_inputs(current):
        echo_note(f"Warning: PrivateData hides other users' {' and '.join(hidden)} from you, and from this preview.")
    if not trace:
        click.echo(f"No job has run since {since}, so there is nothing to compare. Nothing was changed.")
        return
    before, after = _replay("Current ", current, trace, current), _replay("Proposed", proposed, trace, current)
    excluded = f", excluding {unstarted} that never started" if unstarted else ""
    click.echo(f"Replayed {len(trace)} jobs since {since}{excluded}.\n")
    click.echo(format_table([*_summary_rows(before, after)]), nl=False)
    click.echo(f"\n\n{format_table([*_user_rows(trace, before, after)])}")
    lacks_gpus = before.gpus and "gres/gpu" not in tracked_tres(config)
    untracked = "GPUs (AccountingStorageTRES lacks gres/gpu), " if lacks_gpus else ""
    echo_note(
        f"\nNot modelled: {untracked}{NOT_MODELLED}. Jobs become eligible when they did, and run "
        "for as long as they did."
    )
    click.echo("Nothing was changed.")


def _hidden_inputs(site: Site) -> list[str]:
    """Return the PrivateData categories that keep part of the replay's input from the caller."""
    assert site.registry is not None
    uid, config = os.geteuid(), site.config
    caller = RegistryTransaction(
        site.registry, uid, is_super_user=uid in (0, uid_of(config.slurm_user)), private_data=config.private_data
    )
    return [*filter(caller.is_hidden, _PRIVATE_INPUTS)]


def _replay(label: str, site: Site, trace: list[TraceJob], recorded_on: Site) -> ReplayResult:
    with progress_bar(label, len(trace)) as on_progress:
        return replay_workload(
            site, trace, load_policies(site.config), recorded_on=recorded_on, on_progress=on_progress
        )


def _summary_rows(before: ReplayResult, after: ReplayResult) -> Iterator[dict[str, object]]:
    outcomes = [*(before.other_outcomes + after.other_outcomes)]
    current, proposed = (_summarize(result, outcomes) for result in (before, after))
    for name in current | proposed:
        yield {"": name, "current": current.get(name), "proposed": proposed.get(name)}


def _summarize(result: ReplayResult, outcomes: list[str]) -> dict[str, object]:
    values: dict[str, object] = {"jobs done": len(result.done)}
    values |= {name: result.other_outcomes[name] for name in outcomes}
    if waits_s := result.waits_s:
        values["mean wait"] = format_duration(fmean(waits_s))
        values["95th percentile wait"] = format_duration(metrics.percentile(waits_s, 95))
        values |= {"GPU utilisation": f"{100 * result.gpu_utilisation:.1f} %"} if result.gpus else {}
        values["CPU utilisation"] = f"{100 * metrics.utilisation(result.done, result.cpus):.1f} %"
    return values


def _user_rows(trace: list[TraceJob], before: ReplayResult, after: ReplayResult) -> Iterator[dict[str, object]]:
    """Yield each user's waits as `current -> proposed`. A job that is not done has no wait, so those are counted."""
    counts, results = Counter(job.user for job in trace), (before.by_user(), after.by_user())
    has_unfinished = min(len(before.done), len(after.done)) < len(trace)
    for user in {**results[0], **counts}:
        waits_s = [[job.wait_s for job in result.get(user, ())] for result in results]
        row: dict[str, object] = {"user": user, "jobs": counts[user]}
        if has_unfinished:
            row["done"] = " -> ".join(str(len(each)) for each in waits_s)
        if before.gpus:
            row["GPU hours"] = f"{metrics.total_gpu_seconds(results[0].get(user, [])) / 3600:.1f}"
        row["mean wait"] = " -> ".join(format_duration(fmean(each)) if each else "-" for each in waits_s)
        row["longest wait"] = " -> ".join(format_duration(max(each)) if each else "-" for each in waits_s)
        yield row

"""scontrol: view and modify cluster state.

This module dispatches subcommands. Output formats and update parsing are in the neighbouring modules.
"""

import os
import re
import sys
from collections.abc import Callable
from functools import partial

from flurm.client import cluster_selection, prompt
from flurm.client.abbreviations import Keyword, lookup_keyword, primary_keywords
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.help import help_text, parse_command_line
from flurm.client.hints import did_you_mean
from flurm.client.login import JWT_REQUIRED_MESSAGE, LIFESPAN_CAPPED_MESSAGE, granted_lifespan_s, login_lifespan_s
from flurm.client.options import flag, optional_arg, shows_all, with_arg
from flurm.client.scontrol import completing, entities, logs, power, reboot
from flurm.client.scontrol.entities import request_or_fail, run_simple_rpc
from flurm.client.scontrol.jobs import JOB_COMMANDS
from flurm.client.scontrol.pairs import single_arg_or_none
from flurm.client.scontrol.show import ENTITIES, ShowOptions, ping, print_node_addresses, show
from flurm.slurm.name_service import uid_of
from protocol.auth.jwt import DEFAULT_LIFESPAN_S
from protocol.constants import NO_VAL16, MessageType, ShutdownOp
from protocol.errno import errno_text
from protocol.messages.common import LastUpdate
from protocol.messages.config import SetFsDampeningFactor, ShutdownRequest, TokenRequest, TokenResponse

OPTIONS = (
    flag("all", "a"),
    with_arg("clusters", "M", "clusters", "cluster"),
    flag("details", "d"),
    flag("federation", ""),
    flag("future", "F"),
    flag("help", "h"),
    flag("hide", ""),
    optional_arg("json"),
    flag("local", ""),
    flag("oneliner", "o"),
    flag("quiet", "Q"),
    flag("sibling", ""),
    with_arg("uid", "u"),
    flag("verbose", "v"),
    flag("version", "V"),
    optional_arg("yaml"),
)
_UPDATE = Keyword("update", 1)
_MAX_LIFESPAN_S = 0x7FFFFFFE


def run(argv: list[str], local: Callable[[], ControllerClient]) -> int:
    """Run scontrol and return the exit status."""
    parsed, args = parse_command_line("scontrol", OPTIONS, argv)
    options = dict(parsed)
    controller = cluster_selection.single_cluster("scontrol", options, local)
    for arg in ("oneliner", "details", "all"):
        if args[:1] == [arg]:
            options[args.pop(0)] = None
    options |= {name: None for name in ("all", "future") if f"SCONTROL_{name.upper()}" in os.environ}
    settings = ShowOptions(
        "oneliner" in options, "details" in options, shows_all(options, parsed), "verbose" in options, options
    )
    if "version" in options or args[:1] == ["version"]:
        from flurm.client.version import VERSION_TEXT

        print(VERSION_TEXT)
        return 0
    if "help" in options or args[:1] == ["help"]:
        print(help_text("scontrol"))
        return 0
    if not args:
        return prompt.run_interactive("scontrol", OPTIONS, argv, lambda line: run(line, local))
    if options.keys() & {"json", "yaml"}:
        from flurm.client.scontrol.json_yaml import print_document

        return print_document(args, options, controller())
    name, *rest = args
    if "uid" in options and _UPDATE.matches(name):
        if (uid := uid_of(options["uid"] or "")) is None:
            raise CommandError(f'scontrol: error: --uid="{options["uid"]}" invalid')
        return entities.update(rest, controller, uid)
    return _dispatch(name, rest, settings, controller)


def _dispatch(name: str, args: list[str], settings: ShowOptions, controller: Callable[[], ControllerClient]) -> int:
    """Run the scontrol subcommand that `name` abbreviates and return its exit status."""
    if show_entry := lookup_keyword(name, _SHOW):
        return show_entry[1](args, settings, controller)
    if job_entry := lookup_keyword(name, JOB_COMMANDS):
        min_args, handler = job_entry[1]
        if len(args) < min_args:
            raise CommandError(f"too few arguments for keyword:{name}")
        return handler(args, controller())
    if entry := lookup_keyword(name, _COMMANDS):
        return entry[1](args, controller)
    raise CommandError(f"invalid keyword: {name}{did_you_mean(name, KEYWORDS)}")


def _reconfigure(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run `scontrol reconfigure`, which makes the controller reread its configuration."""
    request_or_fail(controller(), MessageType.REQUEST_RECONFIGURE, None, "slurm_reconfigure error")
    return 0


def _shutdown(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run `scontrol shutdown [slurmctld]`, which asks all daemons, or only controllers, to stop."""
    arg = single_arg_or_none(args, "shutdown")
    if arg is not None and arg.lower() not in ("slurmctld", "controller"):
        raise CommandError(f"invalid shutdown argument:{arg}")
    scope = ShutdownOp.ALL if arg is None else ShutdownOp.CTLD
    return run_simple_rpc(
        controller(), MessageType.REQUEST_SHUTDOWN, ShutdownRequest(options=scope), "slurm_shutdown error"
    )


def _takeover(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run `takeover [N]`, which asks the Nth backup controller to become the leader."""
    client, index = controller(), single_arg_or_none(args or ["1"], "takeover") or ""
    if not index.isdecimal() or not 0 < int(index) < len(client.addresses):
        raise CommandError(f"takeover: invalid backup controller index ({index})")
    try:
        client.request(MessageType.REQUEST_TAKEOVER, address=client.addresses[int(index)])
    except RpcError as error:
        raise CommandError(f"slurm_takeover error: {error}") from error
    return 0


def _reboot(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run `scontrol reboot`.

    Fails without a RebootProgram or an action, since the nodes would go down and never return.
    """
    record, client, error_prefix = reboot.parse_reboot(args), controller(), "scontrol_reboot_nodes error"
    if not record.power_action_name and not getattr(
        request_or_fail(client, MessageType.REQUEST_BUILD_INFO, LastUpdate(), error_prefix), "reboot_program", None
    ):
        raise CommandError(f"scontrol: error: RebootProgram isn't defined\n{error_prefix}: Unspecified error")
    request_or_fail(client, MessageType.REQUEST_REBOOT_NODES, record, error_prefix)
    return 0


def _cancel_reboot(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run `scontrol cancel_reboot NODES`, which withdraws the nodes' pending reboot requests."""
    record = reboot.parse_cancel_reboot(args)
    return run_simple_rpc(controller(), MessageType.REQUEST_UPDATE_NODE, record, "slurm_update error")


def _fsdampeningfactor(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run `scontrol fsdampeningfactor N`, which sets the controller's FairShareDampeningFactor."""
    if single_arg_or_none(args, "fsdampeningfactor") is None:
        raise CommandError("too few arguments for keyword:fsdampeningfactor")
    if not args[0].isdecimal() or not 0 < int(args[0]) < NO_VAL16:
        raise CommandError(f"invalid dampening factor: {args[0]}")
    record, error_prefix = SetFsDampeningFactor(int(args[0])), "slurm_set_fs_dampeningfactor error"
    return run_simple_rpc(controller(), MessageType.REQUEST_SET_FS_DAMPENING_FACTOR, record, error_prefix)


def _token(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run `token [lifespan=SECONDS] [username=NAME]`, which prints a SLURM_JWT assignment."""
    request = TokenRequest()
    for arg in args:
        key, _, value = arg.partition("=")
        if key.lower() == "lifespan" and value.lower() in ("infinite", "unlimited"):
            request.lifespan = _MAX_LIFESPAN_S
        elif key.lower() == "lifespan" and value.isdecimal():
            request.lifespan = min(int(value), _MAX_LIFESPAN_S)
        elif key.lower() == "username" and value:
            request.username = value
        else:
            raise CommandError(
                f"scontrol: error: Invalid option: {arg}; valid options are lifespan=SECONDS, username=NAME"
            )
    try:
        token = controller().fetch(TokenResponse, MessageType.REQUEST_AUTH_TOKEN, request).token
    except RpcError as error:
        raise CommandError(f"scontrol: error: cannot create a token: {error}") from error
    if not token:
        raise CommandError(f"scontrol: error: cannot create a token: {JWT_REQUIRED_MESSAGE}")
    requested_s = request.lifespan or min(DEFAULT_LIFESPAN_S, login_lifespan_s(controller().config))
    if os.environ.get("SLURM_JWT") and granted_lifespan_s(token) < requested_s:
        print(f"scontrol: warning: {LIFESPAN_CAPPED_MESSAGE}", file=sys.stderr)
    print(f"SLURM_JWT={token}")
    return 0


def _errnumstr(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run `scontrol errnumstr CODE`, which prints the text of a Slurm error code."""
    if len(args) != 1:
        raise CommandError("one arguments required for keyword:errnumstr")
    if not re.fullmatch("-?[0-9]{1,10}", args[0]):
        raise CommandError("numeric arguments required for keyword:errnumstr")
    print(errno_text(int(args[0])))
    return 0


def _list_local(kind: str, args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run scontrol's listpids, listjobs or liststeps for this host, as selected by `kind`.

    `kind` is "pids", "jobs" or "steps".
    """
    from flurm.client.scontrol.local import print_local_listing

    return print_local_listing(kind, args, controller().config)


def _pidinfo(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run `scontrol pidinfo PID`, which shows the job that a local process belongs to."""
    from flurm.client.scontrol.local import pidinfo

    return pidinfo(args, controller)


_SHOW = {"sho[w]": show}
_COMMANDS: dict[str, Callable[[list[str], Callable[[], ControllerClient]], int]] = {
    "can[cel_reboot]": _cancel_reboot,
    "co[mpleting]": completing.show,
    "cr[eate]": entities.create,
    "del[ete]": entities.delete,
    "er[rnumstr]": _errnumstr,
    "fsd[ampeningfactor] fai[rsharedampeningfactor]": _fsdampeningfactor,
    "getaddrs": print_node_addresses,
    "l[istpids]": partial(_list_local, "pids"),
    "listj[obs]": partial(_list_local, "jobs"),
    "lists[teps]": partial(_list_local, "steps"),
    "pid[info]": _pidinfo,
    "pin[g]": ping,
    "po[wer]": power.power_nodes,
    "reb[oot] reboot_[nodes]": _reboot,
    "rec[onfigure]": _reconfigure,
    "sch[edloglevel]": logs.set_scheduler_level,
    "se[tdebug]": logs.set_level,
    "setdebugf[lags]": logs.set_flags,
    "shutdown": _shutdown,
    "takeover": _takeover,
    "tok[en]": _token,
    "u[pdate]": entities.update,
}
KEYWORDS = primary_keywords(_SHOW, JOB_COMMANDS, _COMMANDS)
VOCABULARY = {"Commands": sorted(KEYWORDS), "Entities for show": sorted(ENTITIES)}

"""scontrol: look at and change everything. Each command word has its function here; layouts and updates live beside."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable
from functools import partial

from flurm.bridge.users import uid_of
from flurm.client import clusters, prompt
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.help import help_text, parse_as
from flurm.client.hints import meant
from flurm.client.login import NEEDED, SHORTENED, granted_lifespan_s, lifespan_s
from flurm.client.options import flag, maybe, shows_all, takes
from flurm.client.scontrol import completing, entities, logs, power, reboot
from flurm.client.scontrol.entities import asked, simple
from flurm.client.scontrol.jobs import JOB_COMMANDS
from flurm.client.scontrol.pairs import at_most_one
from flurm.client.scontrol.show import ENTITIES, Settings, addresses, ping, show
from flurm.client.shortened import Word, find, in_full
from protocol.auth.jwt import DEFAULT_LIFESPAN_S
from protocol.constants import NO_VAL16, MessageType, ShutdownOp
from protocol.errno import errno_text
from protocol.messages import (
    LastUpdate,
    SetFsDampeningFactor,
    ShutdownRequest,
    TokenRequest,
    TokenResponse,
)

__all__ = ["KEYWORDS", "OPTIONS", "VOCABULARY", "run"]

OPTIONS = (
    flag("all", "a"),
    takes("clusters", "M", "clusters", "cluster"),
    flag("details", "d"),
    flag("federation", ""),
    flag("future", "F"),
    flag("help", "h"),
    flag("hide", ""),
    maybe("json"),
    flag("local", ""),
    flag("oneliner", "o"),
    flag("quiet", "Q"),
    flag("sibling", ""),
    takes("uid", "u"),
    flag("verbose", "v"),
    flag("version", "V"),
    maybe("yaml"),
)
_UPDATE = Word("update", 1)
_LONGEST_LIFESPAN_S = 0x7FFFFFFE


def run(argv: list[str], home: Callable[[], Controller]) -> int:
    """Carry the command out and return the exit status."""
    given, words = parse_as("scontrol", OPTIONS, argv)
    named = dict(given)
    controller = clusters.one("scontrol", named, home)
    for word in ("oneliner", "details", "all"):
        if words[:1] == [word]:
            named[words.pop(0)] = None
    named |= {name: None for name in ("all", "future") if f"SCONTROL_{name.upper()}" in os.environ}
    settings = Settings("oneliner" in named, "details" in named, shows_all(named, given), "verbose" in named, named)
    if "version" in named or words[:1] == ["version"]:
        from flurm.client.version import VERSION_TEXT

        print(VERSION_TEXT)
        return 0
    if "help" in named or words[:1] == ["help"]:
        print(help_text("scontrol"))
        return 0
    if not words:
        return prompt.serve("scontrol", OPTIONS, argv, lambda line: run(line, home))
    if named.keys() & {"json", "yaml"}:
        from flurm.client.scontrol.documents import print_document

        return print_document(words, named, controller())
    name, *rest = words
    if "uid" in named and _UPDATE.is_meant(name):
        if (uid := uid_of(named["uid"] or "")) is None:
            raise CommandError(f'scontrol: error: --uid="{named["uid"]}" invalid')
        return entities.update(rest, controller, uid)
    return _dispatch(name, rest, settings, controller)


def _dispatch(name: str, words: list[str], settings: Settings, controller: Callable[[], Controller]) -> int:
    if found := find(name, _SHOW):
        return found[1](words, settings, controller)
    if of_jobs := find(name, JOB_COMMANDS):
        least, function = of_jobs[1]
        if len(words) < least:
            raise CommandError(f"too few arguments for keyword:{name}")
        return function(words, controller())
    if other := find(name, _COMMANDS):
        return other[1](words, controller)
    raise CommandError(f"invalid keyword: {name}{meant(name, KEYWORDS)}")


def _reconfigure(words: list[str], controller: Callable[[], Controller]) -> int:
    asked(controller(), MessageType.REQUEST_RECONFIGURE, None, "slurm_reconfigure error")
    return 0


def _shutdown(words: list[str], controller: Callable[[], Controller]) -> int:
    word = at_most_one(words, "shutdown")
    if word is not None and word.lower() not in ("slurmctld", "controller"):
        raise CommandError(f"invalid shutdown argument:{word}")
    only = ShutdownOp.ALL if word is None else ShutdownOp.CTLD
    return simple(controller(), MessageType.REQUEST_SHUTDOWN, ShutdownRequest(options=only), "slurm_shutdown error")


def _takeover(words: list[str], controller: Callable[[], Controller]) -> int:
    """`takeover [N]`: the Nth controller behind the first is to lead."""
    found, index = controller(), at_most_one(words or ["1"], "takeover") or ""
    if not index.isdecimal() or not 0 < int(index) < len(found.addresses):
        raise CommandError(f"takeover: invalid backup controller index ({index})")
    try:
        found.ask(MessageType.REQUEST_TAKEOVER, address=found.addresses[int(index)])
    except Refused as error:
        raise CommandError(f"slurm_takeover error: {error}") from error
    return 0


def _reboot(words: list[str], controller: Callable[[], Controller]) -> int:
    """Without a RebootProgram nodes would be taken down and never come back."""
    record, found, failure = reboot.request(words), controller(), "scontrol_reboot_nodes error"
    if not getattr(asked(found, MessageType.REQUEST_BUILD_INFO, LastUpdate(), failure), "reboot_program", None):
        raise CommandError(f"scontrol: error: RebootProgram isn't defined\n{failure}: Unspecified error")
    asked(found, MessageType.REQUEST_REBOOT_NODES, record, failure)
    return 0


def _cancel_reboot(words: list[str], controller: Callable[[], Controller]) -> int:
    record = reboot.cancellation(words)
    return simple(controller(), MessageType.REQUEST_UPDATE_NODE, record, "slurm_update error")


def _fsdampeningfactor(words: list[str], controller: Callable[[], Controller]) -> int:
    if at_most_one(words, "fsdampeningfactor") is None:
        raise CommandError("too few arguments for keyword:fsdampeningfactor")
    if not words[0].isdecimal() or not 0 < int(words[0]) < NO_VAL16:
        raise CommandError(f"invalid dampening factor: {words[0]}")
    record, failure = SetFsDampeningFactor(int(words[0])), "slurm_set_fs_dampeningfactor error"
    return simple(controller(), MessageType.REQUEST_SET_FS_DAMPENING_FACTOR, record, failure)


def _token(words: list[str], controller: Callable[[], Controller]) -> int:
    """`token [lifespan=SECONDS] [username=NAME]`: a line for the shell's `export`."""
    request = TokenRequest()
    for word in words:
        key, _, value = word.partition("=")
        if key.lower() == "lifespan" and value.lower() in ("infinite", "unlimited"):
            request.lifespan = _LONGEST_LIFESPAN_S
        elif key.lower() == "lifespan" and value.isdecimal():
            request.lifespan = min(int(value), _LONGEST_LIFESPAN_S)
        elif key.lower() == "username" and value:
            request.username = value
        else:
            raise CommandError(
                f"scontrol: error: Invalid option: {word}; valid options are lifespan=SECONDS, username=NAME"
            )
    try:
        token = controller().fetch(TokenResponse, MessageType.REQUEST_AUTH_TOKEN, request).token
    except Refused as error:
        raise CommandError(f"scontrol: error: cannot create a token: {error}") from error
    if not token:
        raise CommandError(f"scontrol: error: cannot create a token: {NEEDED}")
    wanted_s = request.lifespan or min(DEFAULT_LIFESPAN_S, lifespan_s(controller().config))
    if os.environ.get("SLURM_JWT") and granted_lifespan_s(token) < wanted_s:
        print(f"scontrol: warning: {SHORTENED}", file=sys.stderr)
    print(f"SLURM_JWT={token}")
    return 0


def _errnumstr(words: list[str], controller: Callable[[], Controller]) -> int:
    if len(words) != 1:
        raise CommandError("one arguments required for keyword:errnumstr")
    if not re.fullmatch("-?[0-9]{1,10}", words[0]):
        raise CommandError("numeric arguments required for keyword:errnumstr")
    print(errno_text(int(words[0])))
    return 0


def _list(what: str, words: list[str], controller: Callable[[], Controller]) -> int:
    from flurm.client.scontrol.local import listed

    return listed(what, words, controller().config)


def _pidinfo(words: list[str], controller: Callable[[], Controller]) -> int:
    from flurm.client.scontrol.local import pidinfo

    return pidinfo(words, controller)


_SHOW = {"sho[w]": show}
_COMMANDS: dict[str, Callable[[list[str], Callable[[], Controller]], int]] = {
    "can[cel_reboot]": _cancel_reboot,
    "co[mpleting]": completing.show,
    "cr[eate]": entities.create,
    "del[ete]": entities.delete,
    "er[rnumstr]": _errnumstr,
    "fsd[ampeningfactor] fai[rsharedampeningfactor]": _fsdampeningfactor,
    "getaddrs": addresses,
    "l[istpids]": partial(_list, "pids"),
    "listj[obs]": partial(_list, "jobs"),
    "lists[teps]": partial(_list, "steps"),
    "pid[info]": _pidinfo,
    "pin[g]": ping,
    "po[wer]": power.switch,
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
KEYWORDS = in_full(_SHOW, JOB_COMMANDS, _COMMANDS)
VOCABULARY = {"Commands": sorted(KEYWORDS), "Entities for show": sorted(ENTITIES)}

"""`sacctmgr dump CLUSTER [file=PATH]`: writes a cluster's account tree in a form that every Slurm release loads."""

import os
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from flurm.client import formatting
from flurm.client.accounting.connection import AccountingClient
from flurm.client.accounting.table import match_keyword
from flurm.client.sacctmgr.current_state import CurrentState
from flurm.client.sacctmgr.flat_file import format_dump_line
from flurm.core.outcome import AdminLevel
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import ROOT
from flurm.portable.files import overwrite_in_place
from protocol import messages as wire

_HEADER = (
    "# Accounts and users of one cluster, for `sacctmgr load FILE`. Every QOS used below must exist.",
    "# Format: TITLE - NAME:Key=Value:Key=Value. A `Parent` line sets the parent account of the lines after it.",
)


def dump(args: list[str], client: AccountingClient, slurm_user: str) -> None:
    """Write a cluster's accounts, users and associations to a flat file. Raises ValueError."""
    options: dict[str, str] = {}
    for arg in args:
        key, _, text = arg.partition("=") if "=" in arg else ("cluster", "", arg)
        if (
            (key := match_keyword(key, {"cluster": "cluster", "file": "file"}, "option")) in options
            or not text
            or (key == "cluster" and "," in text)
        ):
            raise ValueError(f"'{arg}': expected one cluster name and optionally file=PATH")
        options[key] = text
    if not (cluster := ascii_lower(options.get("cluster", ""))):
        raise ValueError("specify the cluster to dump")
    current, user_name = CurrentState(cluster, client), formatting.user_name(os.getuid())
    level = current.users.get(ascii_lower(user_name), wire.DbUser()).admin_level
    if user_name not in (ROOT, slurm_user) and level < AdminLevel.OPERATOR:
        raise ValueError(
            "only operators and administrators can dump a cluster, because other users may not see all associations"
        )
    if current.cluster is None:
        raise ValueError(f"unknown cluster '{cluster}'")
    path, text = (
        options.get("file", f"./{cluster}.cfg"),
        "\n".join([*_HEADER, *_dump_lines(cluster, current, client), ""]),
    )
    try:
        _write(Path(path), os.fsencode(text))
    except OSError as error:
        raise ValueError(f"cannot write {path}: {error.strerror}") from error
    if "file" not in options:
        print(f" Written to {path}", file=sys.stderr)


def _write(path: Path, data: bytes) -> None:
    """Write a `sacctmgr dump` file, keeping the old contents if the disk is full.

    A partial dump would look loadable.
    """
    is_new = not os.path.lexists(path)
    handle = os.open(path, os.O_WRONLY | os.O_CREAT, 0o666)
    try:
        overwrite_in_place(handle, data)
    except OSError:
        if is_new:
            path.unlink()
        raise
    finally:
        os.close(handle)


def _dump_lines(cluster: str, current: CurrentState, client: AccountingClient) -> Iterator[str]:
    """Yield `sacctmgr dump` lines: each account's users and subaccounts, then their subtrees.

    Users and subaccounts are each sorted by name.
    """
    children: dict[str | None, list[wire.DbAssocMembers]] = defaultdict(list)
    for _, assoc in sorted(current.assocs.items(), key=lambda item: (not item[1].user, item[0])):
        children[assoc.acct if assoc.user else assoc.parent_acct].append(assoc)
    yield format_dump_line("Cluster", cluster, current.cluster, current.assocs.get((ROOT, "", "")), client)
    stack = [ROOT]
    while stack:
        if assocs := children.pop(parent := stack.pop(), None):
            yield format_dump_line("Parent", parent, None, None, client)
        for assoc in assocs or ():
            if assoc.user:
                yield format_dump_line(
                    "User", assoc.user, current.users.get(ascii_lower(assoc.user), wire.DbUser()), assoc, client
                )
            else:
                account = current.accounts.get(assoc.acct, wire.DbAccount())
                yield format_dump_line("Account", assoc.acct or "", account, assoc, client)
        stack += [assoc.acct or "" for assoc in reversed(assocs or ()) if not assoc.user]

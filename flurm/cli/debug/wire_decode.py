"""`flurm wire decode`: print recorded messages in readable form."""

import json
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import click
import msgspec

from flurm.client.wire.recordings import RecordingError, RecordingItem, find_recordings, from_bytes, read_messages
from protocol import versions
from protocol.describe import DisplayNode, format_tree, to_json
from protocol.describe_frame import describe_failure, describe_message, format_title, hexdump
from protocol.recorded_messages import MalformedMessageError, RecordedMessage, UnsupportedMessageError, decode_recorded


@click.command(name="decode")
@click.argument("file", type=click.Path(exists=True, allow_dash=True, path_type=Path))
@click.option("--key", "key_path", type=click.Path(exists=True, dir_okay=False, path_type=Path), metavar="FILE",
              help="The cluster's munge.key or slurm.key, used to decode credentials.")  # fmt: skip
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per message, each on its own line.")
@click.option("--all", "everything", is_flag=True, help="Print long lists and strings in full.")
@click.option(
    "--frame",
    "frame_numbers",
    type=int,
    multiple=True,
    metavar="N",
    help="Print only message N, counting from 1. May be repeated.",
)
@click.option("--kind", help="Message framing, if it cannot be detected, e.g. rpc, dbd_init or persist.")
@click.option("--version", "release", help="Slurm release to assume for messages without a version header, e.g. 24.11.")
def command(
    file: Path,
    key_path: Path | None,
    as_json: bool,
    everything: bool,
    frame_numbers: tuple[int, ...],
    kind: str | None,
    release: str | None,
) -> None:
    """Print recorded Slurm protocol messages in readable form.

    FILE is a recording from `flurm wire proxy`, a file of binary or hexadecimal messages, or `-` for standard input.
    The exit status is 1 if a message cannot be decoded.

    \b
    Example:
      flurm wire decode --frame 1 recording
    """
    key = key_path.read_bytes() if key_path else None
    version = parse_release(release)
    is_ok = True
    try:
        for item in _read_messages(file, version):
            if frame_numbers and item.number not in frame_numbers:
                continue
            item.kind, item.version = kind or item.kind, item.version or version
            is_ok &= _print_json(item, key) if as_json else _print_text(item, key, everything)
    except BrokenPipeError:
        raise
    except (RecordingError, OSError) as error:
        raise click.ClickException(str(error)) from error
    if not is_ok:
        raise click.exceptions.Exit(1)


def _read_messages(file: Path, version: int | None) -> Iterable[RecordingItem]:
    """Read the messages from standard input ("-"), a recording or a file of raw messages."""
    if str(file) == "-":
        return from_bytes(sys.stdin.buffer.read(), "-", version)
    if file.is_dir() or file.name in ("frames.bin", "meta.json"):
        return (item for path in find_recordings([file]) for item in read_messages(path))
    return from_bytes(file.read_bytes(), str(file), version)


def parse_release(release: str | None, hint: str = "") -> int | None:
    """Return the protocol version of a Slurm release such as "24.11", or None if none is given.

    Raises UsageError for an unknown release. Its message ends with `hint`.
    """
    try:
        return None if release is None else versions.by_name(release)
    except KeyError as error:
        names = ", ".join(versions.name(version) for version in versions.Version)
        raise click.UsageError(f"unknown Slurm release {release!r}; expected one of {names}{hint}") from error


def _print_text(item: RecordingItem, key: bytes | None, show_all: bool) -> bool:
    """Print a recorded Slurm message as text and return False if it cannot be decoded.

    `key` is the cluster key that decodes credentials. `show_all` prints long values in full.
    """
    heading = f"message {item.number}, {len(item.data)} bytes at {item.offset}"
    if item.direction:
        heading += f", connection {item.conn} {item.direction}"
    if item.step:
        heading += f", {item.step}"
    if item.kind == "stream":
        _print_hexdump(heading, "stream: raw bytes, not split into messages", item.data, show_all)
        return True
    try:
        message = decode_recorded(item.kind, item.data, item.version)
    except UnsupportedMessageError as error:
        _print_hexdump(heading, f"{item.name or item.kind}: {error}", item.data, show_all)
        return False
    except MalformedMessageError as fault:
        click.echo(f"{format_title(fault.message)}  [{heading}]")
        _print_fields(describe_failure(fault, key), show_all)
        click.echo(f"  cannot be decoded: {fault}")
        for line in hexdump(item.data, fault.offset or 0):
            click.echo(f"  {line}")
        click.echo()
        return False
    click.echo(f"{format_title(message)}  [{heading}]")
    _print_fields(describe_message(message, key), show_all)
    click.echo()
    return True


def _print_fields(nodes: list[DisplayNode], show_all: bool) -> None:
    """Print a decoded message's fields as a tree, shortening long values unless `show_all`."""
    for node in nodes:
        for line in format_tree(node, show_all=show_all, indent=1):
            click.echo(line)


def _print_hexdump(heading: str, text: str, data: bytes, show_all: bool) -> None:
    """Print `text [heading]`, then a hex dump that stops after 256 bytes unless `show_all`."""
    click.echo(f"{text}  [{heading}]")
    shown = data if show_all else data[:256]
    for line in hexdump(shown):
        click.echo(f"  {line}")
    if len(shown) < len(data):
        click.echo(f"  ... {len(data) - len(shown)} more bytes (--all shows them)")
    click.echo()


def _print_json(item: RecordingItem, key: bytes | None) -> bool:
    """Print a recorded Slurm message as a line of JSON and return False if it cannot be decoded.

    `key` is the cluster key that decodes credentials.
    """
    out: dict[str, Any] = {"number": item.number, "offset": item.offset, "length": len(item.data), "kind": item.kind}
    out |= {name: getattr(item, name) for name in ("direction", "conn", "step") if getattr(item, name)}
    is_ok = True
    try:
        if item.kind == "stream":
            out["data"] = item.data.hex()
        else:
            message = decode_recorded(item.kind, item.data, item.version)
            out |= _header_fields(message) | {node.name: to_json(node) for node in describe_message(message, key)}
    except UnsupportedMessageError as error:
        out |= {"error": {"reason": str(error)}, "data": item.data.hex()}
        is_ok = False
    except MalformedMessageError as fault:
        out |= _header_fields(fault.message) | {node.name: to_json(node) for node in describe_failure(fault, key)}
        out["error"] = {"field": fault.field, "offset": fault.offset, "reason": fault.error.reason}
        is_ok = False
    click.echo(json.dumps(msgspec.to_builtins(out)))
    return is_ok


def _header_fields(message: RecordedMessage) -> dict[str, Any]:
    """Return a recorded message's type name, type number and Slurm release, for JSON output."""
    version = versions.name(message.version) if message.version else None
    return {"message": message.name, "type": message.number, "version": version}

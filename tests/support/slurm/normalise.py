"""Masks the parts of a command's output that necessarily vary between runs.

Job IDs become `<J+0>`, `<J+1>` and so on, counted from the lowest ID in the scenario. Times near the present become
`<time>`, while dates chosen by the scenario are kept. Elapsed seconds become zero. A mask that only one scenario needs
belongs in a `hide` line of that scenario.
"""

import re
import time
from collections.abc import Iterable, Sequence

JOB_ID = re.compile(r"(?<!\d)(?<!\b0\.)7\d{4}(?!\d)")
_DATE_TIME = re.compile(r"(?<!\d)(\d{4})-(\d\d)-(\d\d)T\d\d:\d\d:\d\d")
_EPOCH = re.compile(r"(?<!\d)1[78]\d{8}(?![\d.])")
_NEAR_S = 30 * 86400

_RULES: tuple[tuple[re.Pattern[str], str], ...] = tuple(
    (re.compile(pattern), text)
    for pattern, text in (
        (r"(?<![\d:-])00:00:[0-5]\d(?![\d:])", "00:00:00"),
        (r"(?<![\d:.=-])0:[0-5]\d(?![\d:])", "0:00"),
        (r"\[<time>\.\d{3}\]", "[<time>]"),
        (r"(?<!\d)429490\d{4}(?!\d)", "<priority>"),
        (r"(AllocNode:Sid=\S+?):\d+", r"\1:<sid>"),
        (r"\bScheduler=(Main|Backfill)(:\*)?", "Scheduler=<scheduler>"),
        (r"\bAccrueTime=\S+", "AccrueTime=<accrue>"),
        (r"\bState=(\w+)\+PLANNED", r"State=\1"),
        (r"\b(22\.05|24\.11)\.\d+", "<version>"),
        (r"\bVersion=\S+", "Version=<version>"),
        (r"\bOS=.*", "OS=<os>"),
        (r"\bCPULoad=\S+", "CPULoad=<load>"),
        (r"\bFreeMem=\S+", "FreeMem=<free>"),
    )
)


def lowest_job_id(texts: Iterable[str]) -> int:
    """Return the lowest job ID in the texts, or 0 if there is none."""
    return min((int(job_id) for text in texts for job_id in JOB_ID.findall(text)), default=0)


def normalise(text: str, base: int, hidden: Sequence[str] = ()) -> str:
    """Mask the run-dependent parts of `text`. Each group of a `hidden` pattern becomes `<...>`."""
    for pattern in hidden:
        text = re.sub(pattern, _hide_groups, text, flags=re.MULTILINE)
    text = JOB_ID.sub(lambda match: f"<J+{int(match[0]) - base}>", text)
    text = _DATE_TIME.sub(_hide_near_date, text)
    text = _EPOCH.sub(lambda match: "<epoch>" if _is_near_now(int(match[0])) else match[0], text)
    for rule, replacement in _RULES:
        text = rule.sub(replacement, text)
    return text


def _is_near_now(epoch_s: float) -> bool:
    return abs(epoch_s - time.time()) < _NEAR_S


def _hide_near_date(match: re.Match[str]) -> str:
    noon = time.mktime((int(match[1]), int(match[2]), int(match[3]), 12, 0, 0, 0, 0, -1))
    return "<time>" if _is_near_now(noon) else match[0]


def _hide_groups(match: re.Match[str]) -> str:
    text, end = "", match.start()
    for group in range(1, (match.re.groups or 0) + 1):
        if match.start(group) >= 0:
            text += match.string[end : match.start(group)] + "<...>"
            end = match.end(group)
    return text + match.string[end : match.end()]

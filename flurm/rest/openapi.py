"""The OpenAPI document, made of the tables of operations and their shapes."""

from __future__ import annotations

import functools
import re
from typing import Any

import msgspec

from flurm import __version__
from flurm.rest import NAME_HEADER, TOKEN_HEADER, answers, versions
from flurm.rest.calls import Operation
from flurm.rest.kinds import Schemas
from flurm.rest.operations import AREAS

__all__ = ["document"]

_ABOUT = {
    "slurm": "Jobs, nodes, partitions, reservations and controller status",
    "slurmdb": "Accounting and job history",
    "util": "Hostlist utilities",
}
_SECURITY = {
    "user": {
        "type": "apiKey",
        "in": "header",
        "name": NAME_HEADER,
        "description": "The user to act as. Only root and SlurmUser can act as another user.",
    },
    "token": {
        "type": "apiKey",
        "in": "header",
        "name": TOKEN_HEADER,
        "description": "A JSON Web Token from `scontrol token`",
    },
    "bearerAuth": {
        "type": "http",
        "scheme": "bearer",
        "bearerFormat": "JWT",
        "description": "A JSON Web Token from `scontrol token`, sent as a bearer token",
    },
}


@functools.cache
def document() -> bytes:
    """As JSON, with all versions."""
    named: Schemas = {}
    paths: dict[str, dict[str, Any]] = {}
    for version_name, version in versions.BY_NAME.items():
        for area, operations in AREAS.items():
            for each in (each for each in operations if each.since <= version):
                path = paths.setdefault(f"/{area}/{version_name}/{each.path}", {})
                path[each.method.lower()] = _described(area, each, version, named)
    return msgspec.json.encode(
        {
            "openapi": "3.0.3",
            "info": {
                "title": "FLURM",
                "version": __version__,
                "description": "FLURM's slurmrestd-compatible REST API.",
            },
            "servers": [{"url": "/"}],
            "tags": [{"name": area, "description": _ABOUT[area]} for area in AREAS],
            "security": [{"user": [], "token": []}, {"token": []}, {"bearerAuth": []}],
            "paths": paths,
            "components": {"schemas": named, "securitySchemes": _SECURITY},
        }
    )


def _described(area: str, operation: Operation, version: int, named: Schemas) -> dict[str, Any]:
    answer = answers.shape_of(f"{area}_{operation.name}_answer", operation.answer).schema(version, named)
    in_path = [
        {"name": name, "in": "path", "required": True, "schema": {"type": "string"}}
        for name in re.findall(r"{(\w+)}", operation.path)
    ]
    in_query = [
        {"name": row.key, "in": "query", "schema": {"type": "string"}} for row in operation.query.rows_in(version)
    ]
    described = {
        "tags": [area],
        "operationId": f"{area}_v00{version}_{operation.name}",
        "summary": operation.about,
        "parameters": in_path + in_query,
        "responses": {
            "200": {"description": "The request succeeded", "content": _json(answer)},
            "default": {"description": "The request was rejected or failed; see `errors`", "content": _json(answer)},
        },
    }
    if operation.body is not None:
        body = {"schema": operation.body.schema(version, named)}
        described["requestBody"] = {"required": True, "content": {"application/json": body, "application/yaml": body}}
    return described


def _json(schema: dict[str, Any]) -> dict[str, Any]:
    return {"application/json": {"schema": schema}}

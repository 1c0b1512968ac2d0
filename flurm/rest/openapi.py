"""Generates the OpenAPI document from the operation tables and their codecs."""

import functools
import re
from typing import Any

import msgspec

from flurm import __version__
from flurm.rest import NAME_HEADER, TOKEN_HEADER, responses, versions
from flurm.rest.calls import Operation
from flurm.rest.codecs import Schemas
from flurm.rest.operations import AREAS

_AREA_DESCRIPTIONS = {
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
def openapi_document() -> bytes:
    """Return the OpenAPI document for all API versions as JSON."""
    schemas: Schemas = {}
    paths: dict[str, dict[str, Any]] = {}
    for version_name, version in versions.BY_NAME.items():
        for area, operations in AREAS.items():
            for operation in (operation for operation in operations if operation.since <= version):
                path = paths.setdefault(f"/{area}/{version_name}/{operation.path}", {})
                path[operation.method.lower()] = _describe_operation(area, operation, version, schemas)
    return msgspec.json.encode(
        {
            "openapi": "3.0.3",
            "info": {
                "title": "FLURM",
                "version": __version__,
                "description": "FLURM's slurmrestd-compatible REST API.",
            },
            "servers": [{"url": "/"}],
            "tags": [{"name": area, "description": _AREA_DESCRIPTIONS[area]} for area in AREAS],
            "security": [{"user": [], "token": []}, {"token": []}, {"bearerAuth": []}],
            "paths": paths,
            "components": {"schemas": schemas, "securitySchemes": _SECURITY},
        }
    )


def _describe_operation(area: str, operation: Operation, version: int, schemas: Schemas) -> dict[str, Any]:
    """Return the OpenAPI object for an operation, adding the schemas that it uses to `schemas`."""
    response = responses.response_codec(f"{area}_{operation.name}_answer", operation.response).schema(version, schemas)
    path_params = [
        {"name": name, "in": "path", "required": True, "schema": {"type": "string"}}
        for name in re.findall(r"{(\w+)}", operation.path)
    ]
    query_params = [
        {"name": row.key, "in": "query", "schema": {"type": "string"}} for row in operation.query.rows_in(version)
    ]
    spec = {
        "tags": [area],
        "operationId": f"{area}_v00{version}_{operation.name}",
        "summary": operation.summary,
        "parameters": path_params + query_params,
        "responses": {
            "200": {"description": "The request succeeded", "content": _json_content(response)},
            "default": {
                "description": "The request was rejected or failed; see `errors`",
                "content": _json_content(response),
            },
        },
    }
    if operation.body is not None:
        body = {"schema": operation.body.schema(version, schemas)}
        spec["requestBody"] = {"required": True, "content": {"application/json": body, "application/yaml": body}}
    return spec


def _json_content(schema: dict[str, Any]) -> dict[str, Any]:
    """Wrap a schema in an OpenAPI `content` object for application/json."""
    return {"application/json": {"schema": schema}}

"""Generator of the list of REST endpoints, from the tables of operations."""

from docs.tools.formatting import escape, page
from flurm.config.reference.markdown import render_table
from flurm.rest import operations, versions

PAGE = "rest-endpoints.md"
_INTRODUCTION = """\
# REST endpoints

This page lists the endpoints of the [REST API](../user-guide/rest-api.md). Replace `V` with an API version such as
`v0.0.45`. A trailing slash is optional. `Since` gives the first version of an endpoint that was added later."""


def render() -> str:
    """Return the page, with one row for each path and method."""
    rows = (
        (
            f"`/{area}/V/{operation.path}`",
            operation.method,
            versions.format_version(operation.since) if operation.since > versions.OLDEST else "",
            escape(operation.summary),
        )
        for area, area_operations in operations.AREAS.items()
        for operation in area_operations
    )
    return page("flurm/rest/operations", [_INTRODUCTION, render_table(("Path", "Method", "Since", "Purpose"), rows)])

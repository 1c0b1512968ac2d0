"""Changing the running controller, on the control socket only.

`/control/stop` ends it. `/control/kill/NAME` ends a process by name or pid (`?how=crash`: by an exception), with which
a supervision tree can be tried out while it works.
"""

from __future__ import annotations

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from actors.environment import ControllerSystem


def routes(system: ControllerSystem) -> list[Route]:
    """What changes a running system."""

    def stop(request: Request) -> Response:
        system.env.control.request_stop("flurm stop")
        return JSONResponse({"stopping": True})

    def kill(request: Request) -> Response:
        name = request.path_params["name"]
        victim = next((each for each in system.processes() if name in (each.name, str(each.pid))), None)
        if victim is None:
            return JSONResponse({"error": f"the supervision tree has no process named {name}"}, status_code=404)
        end = system.crash if request.query_params.get("how") == "crash" else system.kill
        end(victim.pid)
        return JSONResponse({"killed": victim.name, "pid": str(victim.pid)})

    return [
        Route("/control/stop", stop, methods=["POST"]),
        Route("/control/kill/{name}", kill, methods=["POST"]),
    ]

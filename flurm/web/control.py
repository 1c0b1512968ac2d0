"""Routes that stop the controller or kill an actor, served only on the control socket.

`/control/kill/NAME` takes a name or process ID, and is for testing the live supervision tree. With `?how=crash`, the
actor exits with an exception.
"""

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from flurm.controller.environment import ControllerSystem


def routes(system: ControllerSystem) -> list[Route]:
    """Return the `/control/stop` and `/control/kill/NAME` routes."""

    def stop(request: Request) -> Response:
        """Ask the controller to shut down, and respond without waiting for it."""
        system.env.control.request_stop("flurm stop")
        return JSONResponse({"stopping": True})

    def kill(request: Request) -> Response:
        """Kill or crash the actor named in the URL."""
        name = request.path_params["name"]
        victim = next((process for process in system.processes() if name in (process.name, str(process.pid))), None)
        if victim is None:
            return JSONResponse({"error": f"the supervision tree has no process named {name}"}, status_code=404)
        terminate = system.crash if request.query_params.get("how") == "crash" else system.kill
        terminate(victim.pid)
        return JSONResponse({"killed": victim.name, "pid": str(victim.pid)})

    return [
        Route("/control/stop", stop, methods=["POST"]),
        Route("/control/kill/{name}", kill, methods=["POST"]),
    ]

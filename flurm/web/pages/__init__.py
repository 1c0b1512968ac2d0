"""The pages that people look at in a browser (docs/user-guide/web-ui.md).

A page is a module and a template of the same name, listed in `flurm.web.page`. Its `view(visit)` gives the template its
values, and waits for nothing; where something has to be asked for first, its `gather(visit)` does that. The same page
is sent as a document and, to the little script in `static/`, as a stream of its parts whenever they change (`live`).

    site, visit         what all visitors share; one request: who it is, and what he sees
    answers, live       from a request to a document, a stream, or what a form comes to
    drawing, words      templates and static files; how values are written
    drawer              whose page is made next, and when
    sessions            the cookie, the local user, and from where a form may come
    kinds, queue        jobs that are alike; choosing among many
    rows, past          what is told of one; those that only the accounts know
    probes, meter       output and usage, from the nodes; `charts` draws the latter
    foresight           what the timetable is made of

No right is decided here. What somebody sees, `flurm.web.viewer` asks of the functions that answer Slurm's commands;
what he does is a request in his name (`flurm.web.asking`).
"""

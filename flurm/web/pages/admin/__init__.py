"""The administration forms under `/admin/`. Start reading at `page.py`.

A form stands for one scontrol or sacctmgr command. Its fields are parsed by that command's parser, and the request is
sent as the logged-in user. The controller or the accounting server therefore authorizes and audits it, and this package
makes no permission decisions.

    forms       the description of a form, and the values that a user entered
    scontrol    the forms for nodes and reservations
    sacctmgr    the forms for accounts, their users and coordinators, and QOS
    page        shows and submits any form
"""

from flurm.web.pages.admin.page import gather, submit_form, view

__all__ = ["gather", "submit_form", "view"]

"""OpenID Connect login for the web UI (docs/administration/access.md).

Start with `provider`, which talks to the identity provider and is the only module that imports Authlib. `setup` checks
its prerequisites, and `users` maps verified claims to a local user, with the checks that Entra ID and Google require.
The routes are in `flurm.web.pages.oidc_login`.

The import rules of `flurm.web` apply here too.
"""

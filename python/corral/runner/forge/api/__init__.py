"""The few calls that Corral makes to the APIs of GitHub, GitLab and Gitea.

Start at `forges.open_forge`, which returns a `base.Forge` for a route. That class defines the
calls, and each returns the types of `forge.facts`. `client` sends the requests, and explains their
failures. It reads `rate_limits` from the headers, and polling gives it a `response_cache`.
`issue_links` has an issue's blockers and closing pull requests, for all three.

    github   with `github_formats` for its JSON, and `github_check_reader`, which uses
             `github_checks` for workflow runs and `github_rules` for required checks
    gitlab   with `gitlab_checks` for pipelines, and `gitlab_notes` for comments and reviews
    gitea    also Forgejo; with `gitea_conflicts` and `gitea_rules`, and it shares `github_formats`

`upload_finders` finds the files that people have uploaded to each, and `downloads` fetches them.
"""

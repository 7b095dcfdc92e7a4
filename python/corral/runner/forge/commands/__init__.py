"""The proxy's side of `cowboy pr` and `cowboy issue`. Start at `command_handlers`.

command_requests   parses a command's request, and `references` its number or link
pull_opening       opens a pull request at most once, after `targets` has checked its base
stacks             finds out whether a stacked pull request's work has reached the main branch
issue_outcomes     serves `cowboy issue result`
pull_reports       builds the text that the command prints
"""

"""The scenarios' mock GitHub. Its arguments are the files of `MODULES`.

A POST to one of these paths controls it:

    /review, /failure          add a writer's review or a failed check to the first pull request
    /issue                     add a writer's issue
    /hold-git, /release-git    make git's requests wait, and let them go on
    /state                     list the pull requests' branches, the paths of all requests, and how
                               many have had to wait
"""

import runpy
import ssl
import sys
import threading
import time
from functools import partial
from pathlib import Path
from types import SimpleNamespace

# In the order of their imports.
MODULES = ("rate_limiter", "mock_comments", "mock_server", "issue_links", "github_mock")


def load_modules():
    """The guest's Python has neither Corral nor its tests, so supply what the mock imports."""
    sys.modules["corral.core.clock"] = SimpleNamespace(wall_ms=lambda: time.time_ns() // 10**6)
    for name, path in zip(MODULES, sys.argv[1:], strict=True):
        module = SimpleNamespace(**runpy.run_path(path))
        sys.modules[f"tests.harness.forge.{name}"] = module
        yield module


def intercept(server, forge, gate, request):
    """Serve the controls, and keep the logs on a host that the agent's proxy refuses."""
    if ".git/" in request.path and not gate.is_open.is_set():
        gate.held += 1
        gate.is_open.wait()
    if request.path == "/review":
        forge.add_review(1, "carol", "changes_requested", "Rename the basket.")
    elif request.path == "/failure":
        forge.set_check(forge.read_branch(forge.get_pull(1).branch), "tests", "failure")
    elif request.path == "/issue":
        forge.add_issue("Rename the basket", "Call it a cart.", "carol")
    elif request.path == "/hold-git":
        gate.is_open.clear()
    elif request.path == "/release-git":
        gate.is_open.set()
    elif request.path == "/state":
        pulls = [pull.branch for pull in forge.pulls]
        paths = [one.path for one in forge.requests]
        return server.Response(200, {"pulls": pulls, "paths": paths, "held": gate.held})
    elif request.path.endswith("/logs"):
        return server.Response(302, headers={"Location": "https://other.mock.test/log"})
    else:
        return None
    return server.Response(200)


def main():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("/run/tls.pem", "/run/secrets/tls.key")
    _, _, server, _, github = load_modules()
    forge = github.GitHubMock(Path("/run/forge"), port=9443)
    forge.token = Path("/run/secrets/forge-token").read_text(encoding="utf-8-sig").strip()
    forge.enable_tls(context, "git.mock.test")
    forge.set_role("carol", "write")
    gate = SimpleNamespace(is_open=threading.Event(), held=0)
    gate.is_open.set()
    forge.intercept = partial(intercept, server, forge, gate)
    with forge:
        threading.Event().wait()


if __name__ == "__main__":
    main()

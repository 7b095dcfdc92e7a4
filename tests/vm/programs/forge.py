"""The mock GitHub of the isolation scenario. Its argument is the file with the mocks."""

import runpy
import ssl
import sys
import threading
from pathlib import Path


def main():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("/run/tls.pem", "/run/secrets/tls.key")
    forge = runpy.run_path(sys.argv[1])["GitHubMock"](Path("/run/forge"), port=9443)
    forge.token = Path("/run/secrets/forge-token").read_text(encoding="utf-8-sig").strip()
    forge.enable_tls(context, "git.mock.test")
    with forge:
        threading.Event().wait()


if __name__ == "__main__":
    main()

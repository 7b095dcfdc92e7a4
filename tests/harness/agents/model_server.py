"""Serve SmolLM2-135M-Instruct with llama.cpp. Both are installed beside the Python environment."""

import os
import shutil
import subprocess
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

from corral.local.servers.ports import free_port
from corral.local.servers.wait import until
from tests.lint.repository import ROOT

VENV = os.environ.get("CORRAL_VENV") or str(ROOT / ".venv")
TOOLS = Path(f"{VENV}-tools").resolve()
LLAMA_CPP = "llama.cpp=9222=cpu*"


def program():
    installed = TOOLS / "llama" / "bin" / "llama-server"
    if found := shutil.which(installed) or shutil.which("llama-server"):
        return found
    assert shutil.which("micromamba"), "install llama.cpp, or micromamba to let the test do so"
    create = ["micromamba", "create", "-qy", "-p", TOOLS / "llama", "-c", "conda-forge"]
    subprocess.run([*create, LLAMA_CPP], check=True)
    return installed


def weights():
    file = TOOLS / "smollm2.gguf"
    if not file.exists():
        TOOLS.mkdir(exist_ok=True)
        subprocess.run([ROOT / "corral", "setup", "--env", "gguf"], check=True)
        converter, partial = Path(__file__).with_name("model_file.py"), file.with_suffix(".part")
        subprocess.run([f"{VENV}-gguf/bin/python", "-I", converter, partial], check=True)
        partial.replace(file)
    return file


@contextmanager
def llama_server(context_tokens=2048):
    """Yield the server's URL."""
    port = free_port()
    argv = [program(), "-m", weights(), "-t", "1", "-c", str(context_tokens), "--port", str(port)]

    def loaded():
        assert process.poll() is None
        with suppress(OSError), closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", "/health")
            return connection.getresponse().status == 200

    with subprocess.Popen([*argv, "--host", "127.0.0.1"]) as process:
        try:
            until(loaded, 120, "the model to load")
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()
